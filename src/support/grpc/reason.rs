//! HTTP/2 error codes (RFC, section 7).

/// The error code of a RST_STREAM or GOAWAY frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Reason {
    /// Not an error, as in a graceful shutdown.
    NoError = 0,
    /// A protocol violation without a more specific code.
    ProtocolError = 1,
    /// An unexpected internal error.
    InternalError = 2,
    /// The peer violated flow control.
    FlowControlError = 3,
    /// SETTINGS were not acknowledged in time.
    SettingsTimeout = 4,
    /// A frame arrived on a half-closed or closed stream.
    StreamClosed = 5,
    /// A frame has an invalid size.
    FrameSizeError = 6,
    /// The stream was not processed, so the request is safe to retry.
    RefusedStream = 7,
    /// The stream is no longer needed.
    Cancel = 8,
    /// The HPACK state cannot be maintained.
    CompressionError = 9,
    /// The connection of a CONNECT request failed.
    ConnectError = 10,
    /// The peer generates excessive load.
    EnhanceYourCalm = 11,
    /// The transport does not meet the security requirements.
    InadequateSecurity = 12,
    /// The request must use HTTP/1.1.
    Http11Required = 13,
}

/// A connection error or a stream error (RFC, section 5.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Http2Error {
    /// Closes the connection with GOAWAY.
    Connection(Reason),
    /// Resets the stream with this id.
    Stream(u32, Reason),
}
