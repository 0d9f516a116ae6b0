//! Plans that need no cluster: bad input, commands, waits, interruptions and concurrent runs.

use super::{PlanFile, common, states};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs,
    io::{Read, Write},
    net::TcpListener,
};

const FIRST: &str = "do = 'command'\nrun = 'echo first >> log'";
const BLOCKS: &str = "do = 'command'\nrun = '''\necho second >> log\ntouch began\n\
    (until test -e go; do sleep 0.05; done)\n'''";
const LAST: &str = "do = 'command'\nrun = 'echo last >> log'";

fn plan(steps: &[&str]) -> PlanFile {
    PlanFile::new("/nonexistent.toml".as_ref(), steps)
}

mod smoke {
    use super::*;

    #[test]
    fn invalid_plan_runs_no_step() {
        let plan = plan(&[FIRST, "do = 'reboot'", "do = 'wait-url'\nurll = 'http://127.0.0.1'"]);
        for words in ["check", "run", "test"] {
            plan.fails(words, 2, &["SEMPRE-0095", "step 2: unknown step `reboot`", "mean `url`?"]);
        }
        assert!(!plan.at("shop.toml.state").exists());
        plan.write(&[FIRST, "do = 'switchover'"]);
        plan.fails("run", 2, &["step 2: cannot read the config file"]);
        assert!(!plan.at("log").exists());
        plan.fails("report", 1, &["no report"]);
    }

    #[test]
    fn killed_run_leaves_no_process_and_resumes_on_request() {
        let plan = plan(&[FIRST, BLOCKS, LAST]);
        let mut run = plan.spawn("run");
        plan.until_exists("began");
        plan.fails("run", 3, &["SEMPRE-0097", "is active"]);
        assert_eq!(states(&plan.ok("report")), "passed running pending");
        run.kill().unwrap();
        run.wait().unwrap();
        plan.until_no_process_is_left();
        let killed = plan.ok("report");
        assert_eq!(states(&killed), "passed interrupted pending");

        plan.fails("run", 3, &["its effect is unknown", "--resume"]);
        plan.write(&[LAST, BLOCKS, LAST]);
        plan.fails("run --resume", 3, &["step 1 was changed"]);
        plan.write(&[FIRST, BLOCKS, LAST]);
        fs::write(plan.at("go"), "").unwrap();
        let report = plan.ok("run --resume");
        assert_eq!(plan.read("log"), "first\nsecond\nsecond\nlast\n");
        assert_eq!((&report["id"], &report["resumed"]), (&killed["id"], &1.into()));
        // The RTO includes the second for which the concurrent run waited.
        assert!(report["rto_ms"].as_u64() > Some(1_000) && report["rpo_ms"].is_null(), "{report}");

        assert_ne!(plan.ok("run")["id"], report["id"]);
        assert_eq!(plan.ok("report --all")["reports"].as_array().unwrap().len(), 2);
    }

    #[test]
    fn terminated_step_can_be_skipped() {
        let plan = plan(&[BLOCKS, LAST]);
        let mut run = plan.spawn("run");
        plan.until_exists("began");
        kill(Pid::from_raw(run.id() as i32), Signal::SIGTERM).unwrap();
        assert_eq!(run.wait().unwrap().code(), Some(1));
        plan.until_no_process_is_left();
        assert_eq!(states(&plan.ok("run --skip")), "skipped passed");
        assert_eq!(plan.read("log"), "second\nlast\n");
    }

    #[test]
    fn failed_step_stops_the_run_and_may_be_corrected() {
        let plan = plan(&[FIRST, "do = 'command'\nrun = '''\necho secret\nfalse\ntrue\n'''", LAST]);
        plan.fails("run", 1, &["SEMPRE-0096", "| secret", "exit status: 1", "step-2.log"]);
        assert!(!plan.ok("report").to_string().contains("secret"));
        plan.write(&[FIRST, &format!("{BLOCKS}\ntimeout = '100ms'"), LAST]);
        plan.fails("run", 1, &["the timeout of 100 ms has expired"]);
        plan.until_no_process_is_left();
        plan.write(&[FIRST, LAST]);
        assert_eq!(states(&plan.ok("run")), "passed passed");
        assert_eq!(plan.read("log").matches("first").count(), 1);
    }

    #[test]
    fn background_process_outlives_a_run_but_not_a_test() {
        let line = "(until test -e go; do sleep 0.05; done; touch $SEMPRE_PLAN_MODE) &";
        let plan = plan(&[&format!("do = 'command'\nsafe_in_test = true\nrun = '{line}'")]);
        plan.ok("test");
        plan.until_no_process_is_left();
        plan.ok("run");
        plan.ok("run");
        fs::write(plan.at("go"), "").unwrap();
        plan.until_exists("run");
        plan.until_no_process_is_left();
        assert!(!plan.at("test").exists());
    }

    #[test]
    fn waits_repeat_and_a_test_contacts_only_test_addresses() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (open, closed) = (listener.local_addr().unwrap(), common::base_port());
        std::thread::spawn(move || {
            let mut statuses = [503, 302].into_iter();
            for mut client in listener.incoming().flatten() {
                if client.read(&mut [0; 4096]).is_ok_and(|read| read > 0) {
                    let status = statuses.next().unwrap_or(204);
                    let response = format!("HTTP/1.1 {status} X\r\nConnection: close\r\n\r\n");
                    let _ = client.write_all(response.as_bytes());
                }
            }
        });
        let port = format!("do = 'wait-port'\naddress = '127.0.0.1:{closed}'");
        let url = format!("do = 'wait-url'\nurl = 'http://127.0.0.1:{closed}/'");
        let plan = plan(&[
            &format!("{port}\ntimeout = '500ms'"),
            &url,
            FIRST,
            &format!("{port}\ntest_address = '{open}'"),
            &format!("{url}\ntest_url = 'http://{open}/health'"),
        ]);
        let report = plan.ok("test");
        assert_eq!(states(&report), "skipped skipped skipped passed passed");
        assert!(report["steps"][4]["detail"].as_str().unwrap().ends_with("204"), "{report}");
        assert!(!plan.at("log").exists() && plan.has_no_copies());
        plan.fails("run", 1, &["Connection refused", "timeout of 500 ms"]);
    }
}
