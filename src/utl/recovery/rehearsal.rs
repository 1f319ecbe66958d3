//! Keeps a rehearsal private. It has production's data without its TLS settings, so it listens only
//! on Unix sockets, in a directory that only its owner can enter.

use std::path::Path;

use norn_command::exit::{CommandResult, bad_args};
use norn_go::urls;

/// The longest path of a socket on macOS. Linux allows four bytes more.
const SOCKET_PATH_BYTES_MAX: usize = 103;

pub(super) struct Sockets {
    pub(super) client_url: String,
    pub(super) peer_url: String,
}

impl Sockets {
    /// # Errors
    /// No URL of a socket can contain this path.
    pub(super) fn in_dir(data_dir: &Path) -> CommandResult<Sockets> {
        // The first part of a relative path is the URL's host, which allows few characters.
        let dir =
            if data_dir.starts_with(".") { data_dir.into() } else { Path::new(".").join(data_dir) };
        let url = |name: &str| format!("unix://{}", dir.join(name).display());
        let sockets = Sockets { client_url: url("client.sock"), peer_url: url("peer.sock") };

        let path = urls::socket_path(&sockets.client_url).unwrap_or_default();
        let is_special = |c: char| c.is_control() || ",=?#%".contains(c);
        if path.len() > SOCKET_PATH_BYTES_MAX || sockets.client_url.contains(is_special) {
            return bad_args(format!(
                "a rehearsal listens at {}, which is too long for a socket or has one of ,=?#%. Name \
                 another --data-dir, or a relative one",
                sockets.client_url
            ));
        }
        Ok(sockets)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_are_in_the_data_directory_or_refused() {
        let url = |dir: &str| Sockets::in_dir(Path::new(dir)).ok().map(|found| found.client_url);

        assert_eq!(url("/var/drill").unwrap(), "unix:///var/drill/client.sock");
        assert_eq!(url("my drill/").unwrap(), "unix://./my drill/client.sock");
        assert_eq!([url("a,b"), url("a#b"), url(&"a".repeat(100))], [None, None, None]);
    }
}
