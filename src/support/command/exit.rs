//! Exit codes of etcdctl, and the errors of commands.

use std::fmt;

pub const ERROR: i32 = 1;
pub const BAD_CONNECTION: i32 = 2;
pub const INVALID_INPUT: i32 = 3;
pub const BAD_FEATURE: i32 = 4;
pub const INTERRUPTED: i32 = 5;
pub const BAD_ARGS: i32 = 128;

/// A command's failure. `after` is printed to stderr below the error line, for example the usage
/// after an invalid flag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandError {
    pub code: i32,
    /// The message after `Error: `. If empty, nothing is printed, for example because a child
    /// process has printed its own error.
    pub message: String,
    pub after: String,
}

pub type CommandResult<T = ()> = Result<T, CommandError>;

impl CommandError {
    pub fn new(code: i32, message: impl fmt::Display) -> Self {
        let message = norn_go::hide_user_info(&message.to_string());
        Self { code, message, after: String::new() }
    }
}

/// The error for a wrong number or form of arguments.
pub fn bad_args<T>(message: impl fmt::Display) -> CommandResult<T> {
    Err(CommandError::new(BAD_ARGS, message))
}

/// The error for a command that failed.
pub fn failed<T>(message: impl fmt::Display) -> CommandResult<T> {
    Err(CommandError::new(ERROR, message))
}
