//! Reads the responses of members that run an older release.

/// The warnings in the message of an accepted request.
pub fn warnings(message: &str) -> Vec<String> {
    message.lines().filter_map(|line| line.strip_prefix("warning: ")).map(str::to_owned).collect()
}
