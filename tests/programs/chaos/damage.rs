//! Damages a byte or a sector of one file of a member.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use norn_tests::files::{self, SparseFile};
use norn_tests::rng::Rng;

const SECTOR: u64 = 512;
/// Share of the offsets that are in the used part of a file, in per cent. The rest of a WAL segment
/// is zeros, and is nearly all of it.
const USED_PART_PERCENT: u64 = 90;

pub(crate) struct Damage {
    /// The [`files::kind`] of the file.
    pub kind: String,
    pub description: String,
}

/// Damages a file below `dir`. `target` is a kind of file, and a text in it whose first byte is to
/// be changed. Without it, the file and the offset are random.
pub(crate) fn inflict(
    dir: &Path,
    rng: &mut Rng,
    target: Option<(&str, &str)>,
) -> io::Result<Damage> {
    let (file, content) = choose_file(dir, rng, target)?;
    let is_in_used_part = rng.chance(USED_PART_PERCENT);
    let shape = rng.below(4);
    let used = content.used_len();
    let end = if is_in_used_part && used > 0 { used } else { content.len };
    let marker = target.and_then(|(_, text)| content.find(text));
    let at = marker.unwrap_or_else(|| rng.below(end.max(1)));
    let sector = at / SECTOR * SECTOR..(at / SECTOR * SECTOR + SECTOR).min(content.len);

    let handle = OpenOptions::new().read(true).write(true).open(dir.join(&file))?;
    let (what, at, bytes) = match shape {
        0 if target.is_none() => ("zeroed sector", sector.start, sector.map(|_| 0).collect()),
        1 if target.is_none() => {
            ("random sector", sector.start, sector.map(|_| rng.next_u64() as u8).collect())
        }
        _ => {
            let mut byte = [0];
            handle.read_exact_at(&mut byte, at)?;
            ("changed byte", at, vec![byte[0] ^ rng.between(1, 255) as u8])
        }
    };

    handle.write_all_at(&bytes, at)?;
    handle.sync_data()?;
    let description = format!("{what} at {at} of {} ({used} bytes used)", file.display());
    Ok(Damage { kind: files::kind(&file).to_owned(), description })
}

/// Chooses a kind first, so that the many small `.snap` files are not chosen most of the time.
fn choose_file(
    dir: &Path,
    rng: &mut Rng,
    target: Option<(&str, &str)>,
) -> io::Result<(PathBuf, SparseFile)> {
    let mut by_kind = BTreeMap::<String, Vec<PathBuf>>::new();
    for (file, (_, len, _)) in files::file_stamps(dir) {
        // Nothing reads the copies of earlier damage.
        if len > 0 && !file.starts_with("quarantine") && files::kind(&file) != "broken" {
            by_kind.entry(files::kind(&file).to_owned()).or_default().push(file);
        }
    }

    if let Some((kind, text)) = target {
        for file in &by_kind[kind] {
            let content = SparseFile::read(&dir.join(file))?;
            if content.find(text).is_some() {
                return Ok((file.clone(), content));
            }
        }
        return Err(io::Error::other(format!("no {kind} file has {text:?}")));
    }

    // The two logs are nearly all bytes of a member, so they count three times.
    let logs = ["seg", "seg", "wal", "wal"].into_iter().filter(|kind| by_kind.contains_key(*kind));
    let kinds: Vec<&str> = by_kind.keys().map(String::as_str).chain(logs).collect();
    let kind = *rng.pick(&kinds);
    let file = rng.pick(&by_kind[kind]).clone();
    SparseFile::read(&dir.join(&file)).map(|content| (file, content))
}
