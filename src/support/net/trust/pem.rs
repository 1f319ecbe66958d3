//! Parses PEM as leniently as Go: text around blocks, empty lines and truncated blocks are skipped,
//! and CRLF is accepted. The available libraries fail on one of these or do not return a block's
//! label. Unlike Go, it also finds the blocks after a byte order mark, and those of a file in
//! UTF-16.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use norn_go::text;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Block {
    /// The text `…` in `-----BEGIN …-----`.
    pub label: String,
    /// Whether a legacy `Proc-Type` header marks the block as encrypted. Encrypted PKCS#8 has its
    /// own label instead.
    pub(crate) is_encrypted: bool,
    pub bytes: Vec<u8>,
}

pub fn blocks(file: &[u8]) -> Vec<Block> {
    // If a file lacks its last line ending, `cat` joins its last marker with the next file's first.
    let text = text::decode_lossy(file).replace("----------BEGIN ", "-----\n-----BEGIN ");

    let mut blocks = Vec::new();
    let mut open: Option<(Block, String)> = None;
    for line in text.split(['\n', text::BYTE_ORDER_MARK]).map(str::trim_end) {
        if let Some(label) = marker(line, "-----BEGIN ") {
            open = Some((Block { label: label.to_owned(), ..Block::default() }, String::new()));
        } else if let Some(label) = marker(line, "-----END ") {
            if let Some((mut block, text)) = open.take()
                && block.label == label
                && let Ok(bytes) = BASE64_STANDARD.decode(text)
            {
                block.bytes = bytes;
                blocks.push(block);
            }
        } else if let Some((block, text)) = &mut open {
            match line.split_once(':') {
                Some((name, value)) => {
                    block.is_encrypted |= name == "Proc-Type" && value.contains("ENCRYPTED");
                }
                None => text.extend(line.split_whitespace()),
            }
        }
    }
    blocks
}

fn marker<'a>(line: &'a str, begins: &str) -> Option<&'a str> {
    line.strip_prefix(begins)?.strip_suffix("-----")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pem_blocks_are_found_between_text() {
        let file =
            b"Bag \xff Attributes\r\n-----BEGIN A-----\r\nAQ\r\n\r\nID\r\n-----END A-----\r\n\
            -----BEGIN CUT-----\nAQID\n-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n\
            DEK-Info: AES-256-CBC,00\n\nBA==\n-----END RSA PRIVATE KEY-----";
        let blocks = blocks(file);
        let seen: Vec<_> =
            blocks.iter().map(|b| (b.label.as_str(), b.is_encrypted, &b.bytes[..])).collect();
        assert_eq!(seen, [("A", false, &[1, 2, 3][..]), ("RSA PRIVATE KEY", true, &[4])]);
    }

    #[test]
    fn concatenated_files_keep_all_their_blocks() {
        let plain = "-----BEGIN A-----\nAQID\n-----END A-----";
        let marked = format!("\u{feff}{}\r\n", plain.replace('\n', "\r\n"));

        for text in [[plain, plain], [plain, &marked], [&marked, plain], [&marked, &marked]] {
            let text = text.concat();
            let utf16 = "\u{feff}".encode_utf16().chain(text.encode_utf16());

            for file in [utf16.flat_map(u16::to_le_bytes).collect(), text.clone().into_bytes()] {
                let contents: Vec<Vec<u8>> =
                    blocks(&file).into_iter().map(|block| block.bytes).collect();
                assert_eq!(contents, [[1, 2, 3]; 2], "{text:?}");
            }
        }
    }

    #[test]
    fn malformed_pem_blocks_are_skipped() {
        for text in [
            "",
            "nonsense",
            " -----BEGIN A-----\nAQID\n-----END A-----",
            "-----BEGIN A-----\nAQID\n-----END B-----",
            "-----BEGIN A-----\n?\n-----END A-----",
        ] {
            assert_eq!(blocks(text.as_bytes()), [], "{text}");
        }
    }
}
