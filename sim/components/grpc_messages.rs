//! The gRPC layer of `norn-grpc`: a generated request body in chunks of any size, and its headers.

use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use flate2::write::GzEncoder;
use norn_grpc::call::status::{
    INTERNAL, RESOURCE_EXHAUSTED, UNIMPLEMENTED, percent_decoded, percent_encoded,
};
use norn_grpc::call::{Compression, MessageDecoder, message, timeout};

use super::{Check, draw_bytes, draw_size};
use crate::rng::Rng;

/// A decoded message, or the status code that ends the call.
type Decoded = Result<Bytes, u8>;

pub(super) fn run(mut rng: Rng, steps: &mut Vec<String>) -> Check {
    check_body(&mut rng, steps)?;
    check_timeout(&mut rng, steps)?;
    let text: String = (0..rng.below(12))
        .map(|_| *rng.pick(&['a', ' ', '%', '4', 'F', '~', '\x7f', '\x1f', '\n', 'é']))
        .collect();
    steps.push(format!("status message {text:?}"));
    let encoded = percent_encoded(&text);
    let escapes = text.bytes().filter(|byte| *byte == b'%' || !(b' '..=b'~').contains(byte));
    require_eq!(encoded.len(), text.len() + 2 * escapes.count());
    require_eq!(percent_decoded(format!("{encoded}%4").as_bytes()), text + "%4");
    Ok(())
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("a buffer in memory grows")
}

/// Returns the flag and payload of a message, and what it must be decoded as.
fn draw_message(rng: &mut Rng, bytes_max: usize, has_gzip: bool) -> (u8, Vec<u8>, Decoded) {
    let len = draw_size(rng, bytes_max) + usize::from(rng.chance_permille(200));
    let plain = draw_bytes(rng, len);
    let limited = if len > bytes_max { Err(RESOURCE_EXHAUSTED) } else { Ok(plain.clone().into()) };
    let (flag, payload, decoded) = match rng.below(16) {
        0 => (rng.between(2, 255) as u8, plain, Err(INTERNAL)),
        1 => (1, b"not gzip".to_vec(), Err(INTERNAL)),
        2 if !has_gzip => (1, gzip(&plain), Err(INTERNAL)),
        3..6 if has_gzip => (1, gzip(&plain), limited),
        _ => (0, plain, limited),
    };
    let is_too_long = payload.len() > bytes_max;
    (flag, payload, if is_too_long { Err(RESOURCE_EXHAUSTED) } else { decoded })
}

fn check_body(rng: &mut Rng, steps: &mut Vec<String>) -> Check {
    let unknown = Compression::from_header(Some(b"snappy"));
    require_eq!(unknown.map_err(|status| status.code), Err(UNIMPLEMENTED));
    let encoding = *rng.pick(&[None, Some(""), Some("identity"), Some("gzip"), Some("gzip")]);
    let compression = Compression::from_header(encoding.map(str::as_bytes));
    let bytes_max = *rng.pick(&[30, 300, 70_000]);
    let mut decoder = MessageDecoder::new(bytes_max, compression.map_err(|status| status.message)?);
    // For each message: where it starts and ends in the body, and its result.
    let mut body = Vec::new();
    let mut expected = Vec::new();
    for _ in 0..rng.between(1, 8) {
        let (flag, payload, decoded) = draw_message(rng, bytes_max, encoding == Some("gzip"));
        steps.push(format!("{encoding:?}: flag {flag}, {} of {bytes_max} bytes", payload.len()));
        let start = body.len();
        body.extend([&[flag][..], &(payload.len() as u32).to_be_bytes(), &payload].concat());
        require!(flag != 0 || message::framed(&payload) == body[start..]);
        expected.push((start, body.len(), decoded));
    }
    let lengths = expected.iter().map(|(start, end, _)| end - start - 5);
    require!(message::message_lengths(&body).eq(lengths));
    let body = Bytes::from(body);
    let mut pushed = 0;
    for (start, end, decoded) in expected {
        // An excessive length is rejected as soon as the prefix is complete.
        let needed = if end - start - 5 > bytes_max { start + 5 } else { end };
        while pushed < needed {
            require_eq!(decoder.next_message(), Ok(None));
            require_eq!(decoder.next_len(), (pushed >= start + 5).then_some(end - start - 5));
            if rng.chance_permille(500) {
                decoder.reserve();
            }
            for _ in 0..rng.between(1, 2) {
                let limit = *rng.pick(&[start + 5, end, body.len()]);
                let len = draw_size(rng, limit.saturating_sub(pushed));
                steps.push(format!("a chunk of {len} bytes"));
                decoder.push(body.slice(pushed..pushed + len));
                pushed += len;
            }
        }
        require_eq!(
            decoder.next_message().map_err(|status| status.code),
            decoded.clone().map(Some)
        );
        if decoded.is_err() {
            break;
        }
    }
    Ok(())
}

fn check_timeout(rng: &mut Rng, steps: &mut Vec<String>) -> Check {
    let units = [
        ("n", Some(Duration::from_nanos(1))),
        ("u", Some(Duration::from_micros(1))),
        ("m", Some(Duration::from_millis(1))),
        ("S", Some(Duration::from_secs(1))),
        ("M", Some(Duration::from_secs(60))),
        ("H", Some(Duration::from_secs(3_600))),
        ("s", None),
    ];
    let (letter, unit) = *rng.pick(&units);
    let count = rng.below(1_000) as u32;
    let width = rng.below(10) as usize;
    let (digits, is_number) = match rng.below(8) {
        0 => (String::new(), false),
        1 => (format!("+{count}"), false),
        _ => (format!("{count:0width$}"), width <= 8),
    };
    steps.push(format!("grpc-timeout: {digits}{letter}"));
    let parsed = timeout::parse(format!("{digits}{letter}").as_bytes());
    let expected = unit.filter(|_| is_number).map(|unit| unit * count).ok_or(INTERNAL);
    require_eq!(parsed.map_err(|status| status.code), expected);
    Ok(())
}
