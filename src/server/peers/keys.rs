//! The keys by which members recognize a peer that they cannot dial, as behind NAT.
//!
//! Each member signs the URL to which it sends a request, so no recipient can use the signature
//! elsewhere. A member records a peer's public key when [it has a reason](crate::senders) to
//! believe that the request is that peer's.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::HeaderMap;
use norn_storage::{DiskRead, FileName};
use serde::{Deserialize, Serialize};

use crate::platform::runtime::{self, time::Instant};
use crate::record_file::RecordFile;

/// The header with the sender's public key and its signature, in base64 and separated by a space.
pub(super) const SIGNATURE_HEADER: &str = "X-Norn-Signature";

/// Time in which a member that has run etcd is expected back with Norn, and with its first key.
const MIGRATION_TIME: Duration = Duration::from_secs(600);
/// Time in which the peers of an etcd reconnect to the Norn that has taken over its directory.
const RECONNECTION_TIME: Duration = Duration::from_secs(10);

/// How a peer is recognized.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Recognition {
    /// By its public key, in base64.
    Key(String),
    /// Not at all. It runs etcd and cannot be dialled, so it is served as etcd would serve it.
    HiddenEtcd,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct Stored {
    /// The seed of this member's private key.
    seed: [u8; 32],
    peers: BTreeMap<u64, Recognition>,
}

pub(crate) struct PeerKeys {
    pub(crate) file: RecordFile<Stored>,
    own: Ed25519KeyPair,
    /// The value of [`SIGNATURE_HEADER`] for each URL that this member has dialled.
    signatures: RefCell<BTreeMap<String, String>>,
    /// When this process has taken the directory over from etcd.
    taken_over_at: Option<Instant>,
    /// When each peer that ran etcd has last had a stream.
    etcd_seen_at: RefCell<BTreeMap<u64, Instant>>,
}

impl PeerKeys {
    /// Reads the keys. Without an intact file, this member gets a new key, and knows no other.
    pub(crate) fn read(
        disk: &impl DiskRead,
        data_dir: &Path,
        file: FileName,
        is_takeover: bool,
    ) -> PeerKeys {
        let generate = |_| {
            let halves = [runtime::secure_random(), runtime::secure_random()];
            let seed = halves.as_flattened().try_into().expect("each half has 16 bytes");
            Stored { seed, peers: BTreeMap::new() }
        };
        let file = RecordFile::read(disk, data_dir, file, generate);

        let own = Ed25519KeyPair::from_seed_unchecked(&file.get().seed);
        PeerKeys {
            file,
            own: own.expect("any 32 bytes are a seed"),
            signatures: RefCell::default(),
            taken_over_at: is_takeover.then(Instant::now),
            etcd_seen_at: RefCell::default(),
        }
    }

    /// The value of [`SIGNATURE_HEADER`] in a request to `url`.
    pub(super) fn signature_for(&self, url: &str) -> String {
        let sign = || {
            let key = BASE64_STANDARD.encode(self.own.public_key());
            let signature = BASE64_STANDARD.encode(self.own.sign(&signed_text(url)));
            format!("{key} {signature}")
        };

        self.signatures.borrow_mut().entry(url.to_owned()).or_insert_with(sign).clone()
    }

    /// Whether a request that is signed with `key`, or unsigned, passes for one of this peer.
    pub(crate) fn recognizes(&self, peer: u64, key: Option<&str>) -> bool {
        match self.file.get().peers.get(&peer) {
            Some(Recognition::Key(known)) => key == Some(known),
            Some(Recognition::HiddenEtcd) => true,
            None => false,
        }
    }

    /// Whether exactly this has been recorded of a peer: this key, or that it is a hidden etcd.
    pub(crate) fn has_recorded(&self, peer: u64, key: Option<&str>) -> bool {
        self.recognizes(peer, key) && key.is_some() == self.has_key_of(peer)
    }

    pub(crate) fn has_key_of(&self, peer: u64) -> bool {
        matches!(self.file.get().peers.get(&peer), Some(Recognition::Key(_)))
    }

    /// Records how a peer is recognized from now on, and forgets those that have left the cluster.
    /// With `None`, the peer signs nothing, and is no hidden etcd.
    pub(crate) fn record(
        &self,
        peer: u64,
        how: Option<Recognition>,
        is_removed: impl Fn(u64) -> bool,
    ) {
        let is_key_kept = how.is_none() && self.has_key_of(peer);
        self.etcd_seen_at.borrow_mut().remove(&peer);

        self.file.update(|stored| {
            stored.peers.retain(|id, _| !is_removed(*id) && (*id != peer || is_key_kept));
            stored.peers.extend(how.map(|how| (peer, how)));
        });
    }

    /// Forgets each hidden etcd that has read no stream for [`MIGRATION_TIME`], because anybody
    /// gets a stream in its name. Returns whether the file has changed.
    pub(super) fn forget_absent_etcds(
        &self,
        now: Instant,
        reads_stream: impl Fn(u64) -> bool,
    ) -> bool {
        let mut seen_at = self.etcd_seen_at.borrow_mut();
        let mut absent = Vec::new();

        for (id, how) in &self.file.get().peers {
            if *how != Recognition::HiddenEtcd {
                continue;
            }

            let seen_at = seen_at.entry(*id).or_insert(now);
            if reads_stream(*id) {
                *seen_at = now;
            } else if now - *seen_at >= MIGRATION_TIME {
                absent.push(*id);
            }
        }

        if !absent.is_empty() {
            self.file.update(|stored| stored.peers.retain(|id, _| !absent.contains(id)));
        }
        !absent.is_empty()
    }

    pub(super) fn on_stream_of_etcd_ended(&self, peer: u64) {
        self.etcd_seen_at.borrow_mut().insert(peer, Instant::now());
    }

    /// Whether a request in this peer's name is part of a migration from etcd, which served anybody
    /// a moment ago.
    pub(crate) fn is_migrating(&self, peer: u64, is_signed: bool) -> bool {
        let is_within = |limit| move |since: Instant| since.elapsed() < limit;
        if !is_signed {
            return !self.has_key_of(peer)
                && self.taken_over_at.is_some_and(is_within(RECONNECTION_TIME));
        }

        let seen_at = self.etcd_seen_at.borrow().get(&peer).copied();
        let taken_over_at = self.taken_over_at.filter(|_| !self.has_key_of(peer));
        seen_at.into_iter().chain(taken_over_at).any(is_within(MIGRATION_TIME))
    }
}

fn signed_text(url: &str) -> Vec<u8> {
    format!("a request of a Norn member to {url}").into_bytes()
}

/// The public key with which a request is signed for one of this member's URLs.
pub(crate) fn signing_key<'a>(headers: &'a HeaderMap, own_urls: &[String]) -> Option<&'a str> {
    let (key, signature) = headers.get(SIGNATURE_HEADER)?.to_str().ok()?.split_once(' ')?;
    let signature = BASE64_STANDARD.decode(signature).ok()?;
    let public = UnparsedPublicKey::new(&ED25519, BASE64_STANDARD.decode(key).ok()?);

    let is_signed_for = |url: &String| public.verify(&signed_text(url), &signature).is_ok();
    own_urls.iter().any(is_signed_for).then_some(key)
}

#[cfg(test)]
mod tests {
    use norn_storage::MemDisk;

    use super::*;

    fn read(disk: &MemDisk) -> PeerKeys {
        PeerKeys::read(disk, Path::new(""), FileName::new("snap/keys"), false)
    }

    fn key_in_request(keys: &PeerKeys, sent_to: &str, received_at: &str) -> Option<String> {
        let mut headers = HeaderMap::new();
        headers.insert(SIGNATURE_HEADER, keys.signature_for(sent_to).parse().unwrap());

        signing_key(&headers, &[received_at.to_owned()]).map(str::to_owned)
    }

    #[test]
    fn recipient_cannot_use_a_signature_at_another_member() {
        let keys = read(&MemDisk::new());

        assert!(key_in_request(&keys, "http://a:2380", "http://a:2380").is_some());
        assert_eq!(key_in_request(&keys, "http://a:2380", "http://b:2380"), None);
    }

    #[test]
    fn hidden_etcd_vouches_for_no_key_and_is_forgotten_once_it_stays_away() {
        let keys = read(&MemDisk::new());
        for peer in [7, 8] {
            keys.record(peer, Some(Recognition::HiddenEtcd), |_| false);
        }
        assert!(keys.has_recorded(7, None) && !keys.has_recorded(7, Some("any")));

        let start = Instant::now();
        assert!(!keys.forget_absent_etcds(start, |_| false));
        assert!(keys.forget_absent_etcds(start + MIGRATION_TIME, |peer| peer == 8));

        assert!(!keys.recognizes(7, None) && keys.recognizes(8, None));
    }

    #[test]
    fn restart_keeps_the_own_key_and_those_of_the_peers() {
        let mut disk = MemDisk::new();
        let mut before = read(&disk);
        before.record(7, Some(Recognition::Key("seven".to_owned())), |_| false);
        before.file.save_at_start(&mut disk).unwrap();

        let after = read(&disk);

        assert_eq!(key_in_request(&after, "a", "a"), key_in_request(&before, "a", "a"));
        assert!(after.recognizes(7, Some("seven")));
        assert!(!after.recognizes(7, Some("other")) && !after.recognizes(7, None));
        assert!(!after.recognizes(8, Some("seven")));
    }
}
