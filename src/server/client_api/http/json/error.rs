//! Why JSON cannot be converted to a message, or a message to JSON.

use std::fmt;
use std::string::FromUtf8Error;

use norn_go::{quote, quote_byte};

/// Why bytes are not JSON. The messages are those of Go's encoding/json.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    #[error("invalid character {} {context}", quote_byte(*.byte))]
    InvalidCharacter { byte: u8, context: &'static str },
    #[error(
        "invalid character {} in literal {literal} (expecting '{expected}')",
        quote_byte(*.byte)
    )]
    InvalidLiteral { byte: u8, literal: &'static str, expected: char },
    #[error("unexpected EOF")]
    UnexpectedEof,
}

/// Why a JSON value is not a message of its type. The messages are those of Go's protojson.
/// Tokens are quoted as they were written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("proto: unexpected EOF")]
    UnexpectedEof,
    /// Only transactions can be nested without end, so this is the error that gRPC clients get.
    #[error("{}", norn_node::Error::TooManyOps)]
    TooDeep,
    #[error("proto: field {field} has more than {items_max} items")]
    TooManyItems { field: String, items_max: usize },
    #[error("proto: syntax error ({at}): invalid UTF-8 in string")]
    InvalidUtf8 { at: Position },
    #[error("proto: syntax error ({at}): invalid escape code {} in string", quote(.escape))]
    InvalidEscape { at: Position, escape: Vec<u8> },
    #[error("proto: syntax error ({at}): unexpected token {token}")]
    UnexpectedToken { at: Position, token: String },
    #[error("proto: ({at}): duplicate field {token}")]
    DuplicateField { at: Position, token: String },
    #[error("proto: ({at}): error parsing {token}, oneof {oneof} is already set")]
    OneofAlreadySet { at: Position, token: String, oneof: String },
    #[error("proto: ({at}): invalid value for {kind} field {field}: {token}")]
    InvalidValue { at: Position, token: String, kind: &'static str, field: String },
}

/// The line and column of a character, both counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub line: usize,
    pub(crate) column: usize,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}:{}", self.line, self.column)
    }
}

/// Why a message cannot be written as JSON.
#[derive(Debug, thiserror::Error)]
pub enum EncodeError {
    /// The bytes are not a message of this type.
    #[error(transparent)]
    Protobuf(#[from] prost::DecodeError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Utf8(#[from] FromUtf8Error),
}
