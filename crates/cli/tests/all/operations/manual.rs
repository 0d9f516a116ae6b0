//! `sempre explain` and `sempre completions`.

use crate::common::{run, sempre, told};
use std::process::Command;

mod smoke {
    use super::*;

    #[test]
    fn every_error_code_is_explained_outside_the_repository() {
        let (_, list, _) = run(&["explain"]);
        for entry in sempre_api::codes::TABLE {
            let code = entry.code.to_string();
            let (exit, page, _) =
                told(sempre().args(["explain", &code]).current_dir("/").output().unwrap());
            assert!(exit == 0 && list.contains(&code), "{code}");
            assert!(page.starts_with(&code) && page.contains("\nCauses\n"), "{page}");
            assert!(page.contains(entry.next), "{page}");
        }
        for spelling in ["26", "0026", "sempre-26"] {
            assert_eq!(run(&["explain", spelling]), run(&["explain", "SEMPRE-0026"]));
        }
        assert!(run(&["--json", "explain", "26"]).1.contains(r#""code":"SEMPRE-0026""#));
        for unknown in ["9999", "", "SEMPRE-", "é", "+26"] {
            let (exit, _, err) = run(&["explain", unknown]);
            assert!(exit == 2 && err.contains("no such error code"), "{unknown}: {err}");
        }
    }

    #[test]
    fn conditions_are_explained_and_their_remedies_are_commands() {
        let (_, list, _) = run(&["explain"]);
        let mut commands = std::collections::BTreeSet::new();
        for condition in sempre_model::Condition::ALL {
            assert!(list.contains(condition.id()), "{condition:?}");
            commands.extend(condition.remedies().iter().filter_map(|remedy| remedy.command()));
        }
        for command in commands {
            let words = Vec::from_iter(command.split(' ').chain(["--help"]));
            assert_eq!(run(&words).0, 0, "{command}");
        }
        let (exit, page, _) = run(&["explain", "not_replicating"]);
        assert!(exit == 0 && page.contains("can discard data: `sempre reinit`"), "{page}");
        assert!(run(&["--json", "explain", "no_quorum"]).1.contains(r#""severity":"critical""#));
    }

    #[test]
    fn completions_complete_commands_in_bash() {
        let script = r#"eval "$("$0" completions bash)"; COMP_WORDS=(sempre swi); COMP_CWORD=1
        _sempre sempre swi sempre; echo "${COMPREPLY[@]}""#;
        let bash = Command::new("bash").args(["-c", script, crate::common::binary()]).output();
        assert_eq!(told(bash.unwrap()).1, "switchover\n");
        for shell in ["zsh", "fish"] {
            assert!(run(&["completions", shell]).1.contains("switchover"));
        }
        assert_eq!(run(&["completions", "csh"]).0, 2);
    }
}
