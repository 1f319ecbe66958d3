//! Why a URL or a list of members is rejected. The messages are those of etcd and Go.

/// Why a URL in a flag is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    #[error("parse {url:?}: {source}")]
    Syntax { url: String, source: SyntaxError },
    #[error("URL scheme must be http, https, unix, or unixs: {url}")]
    Scheme { url: String },
    #[error("URL address does not have the form \"host:port\": {url}")]
    Address { url: String },
    #[error("URL must not contain a path: {url}")]
    Path { url: String },
}

/// Why Go's `net/url` rejects a text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    #[error("net/url: invalid control character in URL")]
    ControlCharacter,
    #[error("missing protocol scheme")]
    MissingScheme,
    #[error("first path segment in URL cannot contain colon")]
    ColonInPath,
    #[error("net/url: invalid userinfo")]
    UserInfo,
    #[error("missing ']' in host")]
    MissingBracket,
    #[error("invalid character {text:?} in host name", text = .0.to_string())]
    HostCharacter(char),
    #[error("invalid port {0:?} after host")]
    Port(String),
    #[error("invalid URL escape {0:?}")]
    Escape(String),
}

/// Why the value of `--initial-cluster` is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    #[error("invalid initial-cluster entry \"{entry}\"")]
    Entry { entry: String },
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error("initial cluster {cluster} has duplicate url: {url} is listed twice")]
    DuplicateUrl { cluster: String, url: String },
}
