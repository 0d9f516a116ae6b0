//! Terminal interaction: colours, confirmation prompts and progress indicators.

pub mod fail;
pub mod output;

use console::Term;
use indicatif::{ProgressBar, ProgressStyle};
use std::{
    io::{self, IsTerminal, Write},
    time::Duration,
};

/// The output width without a terminal.
const WIDTH: u16 = 120;
/// Interval between spinner frames.
const TICK: Duration = Duration::from_millis(100);

/// Whether to use colours on standard output: only on a terminal, and not if `NO_COLOR` is set.
pub fn colours() -> bool {
    io::stdout().is_terminal() && colours_allowed()
}

/// Whether to use colours on standard error.
pub fn colours_on_stderr() -> bool {
    io::stderr().is_terminal() && colours_allowed()
}

fn colours_allowed() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// The width of the terminal, in columns.
pub fn width() -> u16 {
    Term::stdout().size_checked().map_or(WIDTH, |(_, columns)| columns)
}

/// Prints a line to standard error. `eprintln!` would panic if the terminal or pipe is closed.
pub fn notice(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// Asks for confirmation unless `yes` is set. Fails if there is no terminal to prompt on.
pub fn confirm(yes: bool, question: &str) -> Result<(), crate::terminal::fail::Fail> {
    use crate::terminal::fail::Fail;
    if yes {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err(Fail::usage(
            "nothing was done",
            format!("confirmation is required, but there is no terminal: {question}"),
            "Add --yes.",
        ));
    }
    eprint!("{question} [y/N] ");
    let _ = io::stderr().flush();
    let mut answer = String::new();
    let _ = io::stdin().read_line(&mut answer);
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Fail::new("nothing was done", "the operation was not confirmed", "")),
    }
}

/// Warns of the data, the sessions and the slots that a change of primary would lose.
pub fn warn_before_promotion(status: &sempre_api::Status) {
    warn_unreplicated("the new primary", &status.unreplicated);
    for sessions in &status.blocked_sessions {
        eprintln!("warning: {}", sempre_api::render::clean(&sessions.summary()));
    }
    let warnings = status.oddities.iter();
    for lost in warnings.filter(|it| it.is(sempre_model::Condition::LogicalSlotsNotReady)) {
        eprintln!("warning: {}", sempre_api::render::clean(&lost.what));
    }
}

/// Warns that `receiver` does not get the contents of these objects, if there are any.
pub fn warn_unreplicated(receiver: &str, objects: &[sempre_model::unreplicated::Unreplicated]) {
    if let Some(warning) = sempre_model::unreplicated::missing_on(receiver, objects) {
        eprintln!("warning: {warning}");
    }
}

/// Whether standard error is a terminal on which a line can be redrawn.
fn can_redraw() -> bool {
    io::stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Progress on standard error: a spinner on a terminal, lines otherwise. Dropping it clears the
/// spinner.
#[derive(Debug)]
pub struct Progress {
    bar: Option<ProgressBar>,
}

impl Progress {
    /// Shows the first step.
    pub fn start(message: impl Into<String>) -> Self {
        let message = message.into();
        if can_redraw() {
            let bar = ProgressBar::new_spinner();
            if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} {elapsed:.dim}") {
                bar.set_style(style);
            }
            bar.set_message(message);
            bar.enable_steady_tick(TICK);
            return Self { bar: Some(bar) };
        }
        eprintln!("{message}");
        Self { bar: None }
    }

    /// Shows the next step.
    pub fn step(&self, message: impl Into<String>) {
        let message = message.into();
        match &self.bar {
            Some(bar) if bar.message() != message => {
                bar.println(format!("✓ {}", bar.message()));
                bar.set_message(message);
            }
            Some(_) => {}
            None => eprintln!("{message}"),
        }
    }

    /// Prints a line above the current step.
    pub fn line(&self, line: &str) {
        match &self.bar {
            Some(bar) => bar.println(line),
            None => eprintln!("{line}"),
        }
    }

    /// Updates the text of the current step. Prints nothing without a terminal.
    pub fn note(&self, message: impl Into<String>) {
        if let Some(bar) = &self.bar {
            bar.set_message(message.into());
        }
    }
}

/// A progress bar for bytes on standard error, with rate and remaining time. Without a terminal it
/// prints a line for every 10 %. Dropping it clears the bar.
#[derive(Debug)]
pub struct Bar {
    bar: Option<ProgressBar>,
    what: String,
    printed_tenths: std::cell::Cell<u64>,
}

impl Bar {
    /// Shows the bar.
    pub fn start(what: impl Into<String>) -> Self {
        let what = what.into();
        let bar = can_redraw().then(|| {
            let bar = ProgressBar::new(0);
            let template = "{msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta} left";
            if let Ok(style) = ProgressStyle::with_template(template) {
                bar.set_style(style);
            }
            bar.set_message(what.clone());
            bar
        });
        if bar.is_none() {
            eprintln!("{what}");
        }
        Self { bar, what, printed_tenths: std::cell::Cell::new(0) }
    }

    /// Updates the progress.
    pub fn at(&self, done_bytes: u64, total_bytes: u64) {
        match &self.bar {
            Some(bar) => {
                bar.set_length(total_bytes);
                bar.set_position(done_bytes);
            }
            None => {
                let tenth =
                    done_bytes.saturating_mul(10).checked_div(total_bytes).unwrap_or(0).min(10);
                if tenth > self.printed_tenths.get() {
                    self.printed_tenths.set(tenth);
                    eprintln!("{} {} %", self.what, tenth * 10);
                }
            }
        }
    }
}
