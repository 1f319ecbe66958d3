//! `ls`: one level of keys. It uses only Range, so it works against etcd.
//!
//! A page that ends inside a directory is followed by one that starts after that directory. So each
//! request but the last yields at least one entry, however many keys the directories hold.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use norn_client::{Code, EtcdError, method};
use norn_command::exit::{CommandResult, bad_args, failed};
use norn_go as go;
use norn_proto::etcdserverpb as pb;

use super::hierarchy::{Entry, prefix_range};
use crate::connect::CallFailure;
use crate::context::Context;
use crate::print::{Format, Printer};

/// Reading this many keys costs about as much as another request. So a page has this many for each
/// entry of the previous one: it grows among plain keys, and shrinks among large directories.
const KEYS_PER_ENTRY: usize = 16;
/// kube-apiserver reads pages of this many keys too.
const PAGE_KEYS_MAX: usize = 10_000;
/// The size that a page of long keys aims at, which bounds the memory of both sides.
const PAGE_BYTES: usize = 4 << 20;

/// The position of a listing.
struct Cursor {
    prefix_len: usize,
    /// The next request. `None` after the last page.
    request: Option<pb::RangeRequest>,
}

impl Cursor {
    fn new(prefix: &[u8], revision: i64) -> Cursor {
        let limit = KEYS_PER_ENTRY as i64;
        let request = pb::RangeRequest { limit, revision, keys_only: true, ..prefix_range(prefix) };
        Cursor { prefix_len: prefix.len(), request: Some(request) }
    }

    /// Returns the entries of a page, and moves past them.
    fn advance<'a>(&mut self, page: &'a pb::RangeResponse) -> Vec<Entry<'a>> {
        let mut entries: Vec<_> =
            page.kvs.iter().map(|kv| Entry::of(&kv.key, self.prefix_len, 1)).collect();
        entries.dedup();

        let last = entries.last().filter(|_| page.more);
        self.request = self.request.take().zip(last).map(|(request, last)| {
            let longest = page.kvs.iter().map(|kv| kv.key.len()).fold(1, usize::max);
            let limit = (entries.len() * KEYS_PER_ENTRY).min(PAGE_BYTES / longest);
            pb::RangeRequest {
                key: last.successor().into(),
                limit: limit.clamp(1, PAGE_KEYS_MAX) as i64,
                revision: match request.revision {
                    0 => page.header.unwrap_or_default().revision,
                    pinned => pinned,
                },
                ..request
            }
        });
        entries
    }
}

pub(super) async fn ls(context: &Context) -> CommandResult {
    let prefix = match &context.line.args[..] {
        [] => Vec::new(),
        [prefix] => go::unescape_bytes(prefix),
        _ => return bad_args("ls takes at most one argument, a prefix"),
    };
    let revision = context.line.int("rev");
    if revision < 0 {
        return bad_args("--rev must not be negative");
    }
    if !matches!(context.printer.format, Format::Simple | Format::Json) {
        return bad_args("ls supports --write-out=simple and json");
    }

    let client = context.client().await?;
    let mut cursor = Cursor::new(&prefix, revision);
    while let Some(request) = &mut cursor.request {
        // The library's own call logs no warning for a failure that is handled here.
        let failure = match norn_client::Client::call(&client, &method::RANGE, request).await {
            Ok(page) => {
                let lines =
                    cursor.advance(&page).into_iter().map(|entry| line(context.printer, entry));
                print!("{}", lines.collect::<String>());
                continue;
            }
            Err(error) => CallFailure::from(error),
        };

        match failure.0.etcd_error() {
            Some(EtcdError::Compacted) if revision == 0 && request.revision != 0 => {
                eprintln!(
                    "Revision {} has been compacted: listing the rest at the current revision.",
                    request.revision
                );
                request.revision = 0;
            }
            Some(EtcdError::PermissionDenied) => {
                let prefix = go::quote(&prefix);
                return failed(format!(
                    "{failure}; ls needs read permission for all keys with the prefix {prefix}, so \
                     pass a prefix that one of your roles grants"
                ));
            }
            _ if failure.0.code == Code::ResourceExhausted && request.limit > 1 => {
                request.limit = 1;
            }
            _ => return failed(failure.with_cause()),
        }
    }
    Ok(())
}

fn line(printer: Printer, entry: Entry<'_>) -> String {
    if printer.format == Format::Json {
        let field = if entry.is_directory { "prefix" } else { "key" };
        // Base64, like all keys in JSON output.
        return format!("{{\"{field}\":\"{}\"}}\n", BASE64_STANDARD.encode(entry.name));
    }
    if printer.hex {
        return entry.name.iter().map(|byte| format!("\\x{byte:02x}")).collect::<String>() + "\n";
    }

    // Only a name that needs an escape is quoted, so that scripts can use the others as they are.
    let quoted = go::quote(entry.name);
    let unquoted = &quoted[1..quoted.len() - 1];
    format!("{}\n", if unquoted.as_bytes() == entry.name { unquoted } else { &quoted })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::hierarchy::fake_range;
    use super::*;

    /// The entries, and the numbers of requests and of keys that were read.
    fn list(
        keys: impl IntoIterator<Item = Vec<u8>>,
        prefix: &[u8],
    ) -> (Vec<Vec<u8>>, usize, usize) {
        let store = keys.into_iter().map(|key| (key, 0)).collect();
        let mut names = Vec::new();
        let mut requests = 0;
        let mut read = 0;
        let mut cursor = Cursor::new(prefix, 0);
        while let Some(request) = &cursor.request {
            assert!(request.keys_only);
            assert_eq!(request.revision == 0, requests == 0, "later pages are pinned");
            let page = fake_range(&store, request);
            requests += 1;
            read += page.kvs.len();
            names.extend(cursor.advance(&page).iter().map(|entry| entry.name.to_vec()));
        }
        (names, requests, read)
    }

    #[test]
    fn large_directories_are_skipped() {
        let keys = (0..30_000).map(|at| format!("/{}/{at}", at % 3).into_bytes());
        let (names, requests, read) = list(keys, b"/");
        assert_eq!(names, [b"/0/", b"/1/", b"/2/"]);
        assert_eq!((requests, read), (4, 3 * KEYS_PER_ENTRY));
    }

    #[test]
    fn pages_grow_among_plain_keys() {
        let (names, requests, read) = list((0..30_000).map(|at| format!("k{at}").into()), b"");
        assert_eq!((names.len(), requests, read), (30_000, 6, 30_000));
    }

    #[test]
    fn paging_neither_drops_nor_repeats_an_entry() {
        // All short keys over the bytes at which a successor could be wrong.
        let mut keys = vec![Vec::new()];
        for at in 0..(1 + 5 + 25 + 125 + 625) {
            let longer = b"\0./0\xff".map(|byte| [&keys[at][..], &[byte]].concat());
            keys.extend(longer);
        }
        for prefix in &keys[..31] {
            let below = keys[1..].iter().filter(|key| key.starts_with(prefix));
            let wanted: BTreeSet<_> =
                below.map(|key| Entry::of(key, prefix.len(), 1).name.to_vec()).collect();
            let (names, requests, _) = list(keys[1..].to_vec(), prefix);
            assert!(requests <= names.len() + 1);
            assert_eq!(names, wanted.into_iter().collect::<Vec<_>>(), "{prefix:?}");
        }
    }

    #[test]
    fn names_are_quoted_only_if_they_need_it() {
        for (format, hex, key, wanted) in [
            ("simple", false, &b"/a b/c"[..], "/a b/\n"),
            ("simple", false, b"a\n\xff", "\"a\\n\\xff\"\n"),
            ("simple", false, b"\"a\"", "\"\\\"a\\\"\"\n"),
            ("simple", true, b"a/b", "\\x61\\x2f\n"),
            ("json", false, b"a/b", "{\"prefix\":\"YS8=\"}\n"),
            ("json", false, b"a", "{\"key\":\"YQ==\"}\n"),
        ] {
            assert_eq!(line(Printer::new(format, hex).unwrap(), Entry::of(key, 0, 1)), wanted);
        }
    }
}
