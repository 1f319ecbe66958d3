//! The gRPC layer of `norn-grpc`: a generated request body in chunks of any size, and its headers.

use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use flate2::write::GzEncoder;
use norn_grpc::call::status::{
    INTERNAL, RESOURCE_EXHAUSTED, UNIMPLEMENTED, percent_decoded, percent_encoded,
};
use norn_grpc::call::{Compression, MessageDecoder, message, timeout};
use norn_harness::rng::Rng;
use norn_harness::small_runs::Steps;

use super::{Check, draw_bytes, draw_size};

/// A decoded message, or the status code that ends the call.
type Decoded = Result<Bytes, u8>;

/// A message begins with a compression flag of one byte and a length of four.
const PREFIX_BYTES: usize = 5;

/// A message as it is sent, and what it must be decoded as.
struct DrawnMessage {
    flag: u8,
    payload: Vec<u8>,
    decoded: Decoded,
}

/// The offsets of a message in the body, including its prefix, and what it must be decoded as.
struct ExpectedMessage {
    start: usize,
    end: usize,
    decoded: Decoded,
}

impl ExpectedMessage {
    fn payload_len(&self) -> usize {
        self.end - self.start - PREFIX_BYTES
    }
}

pub(super) fn run(mut rng: Rng, steps: &Steps) -> Check {
    for check in [check_body, check_timeout, check_status_message] {
        if steps.keeps_next(rng.state()) {
            check(&mut rng, steps)?;
        }
    }
    Ok(())
}

/// Checks the percent-encoding of `grpc-message`.
fn check_status_message(rng: &mut Rng, steps: &Steps) -> Check {
    let alphabet = ['a', ' ', '%', '4', 'F', '~', '\x7f', '\x1f', '\n', 'é'];
    let len = rng.below(12);
    let text: String = (0..len).map(|_| *rng.pick(&alphabet)).collect();
    steps.note(format!("status message {text:?}"));

    let encoded = percent_encoded(&text);
    let escapes = text.bytes().filter(|byte| *byte == b'%' || !(b' '..=b'~').contains(byte));
    require_eq!(encoded.len(), text.len() + 2 * escapes.count());

    // An incomplete escape at the end is kept as it is.
    require_eq!(percent_decoded(format!("{encoded}%4").as_bytes()), text + "%4");
    Ok(())
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("a buffer in memory grows")
}

/// Draws a message, which may be too long, have an invalid flag, or be compressed wrongly.
fn draw_message(rng: &mut Rng, bytes_max: usize, has_gzip: bool) -> DrawnMessage {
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

    // The length on the wire is checked before anything else.
    let decoded = if payload.len() > bytes_max { Err(RESOURCE_EXHAUSTED) } else { decoded };
    DrawnMessage { flag, payload, decoded }
}

/// Pushes a body into the decoder in chunks. Each message must come out as soon as it is complete.
fn check_body(rng: &mut Rng, steps: &Steps) -> Check {
    let unknown = Compression::from_header(Some(b"snappy"));
    require_eq!(unknown.map_err(|status| status.code), Err(UNIMPLEMENTED));

    let encoding = *rng.pick(&[None, Some(""), Some("identity"), Some("gzip"), Some("gzip")]);
    let compression = Compression::from_header(encoding.map(str::as_bytes));
    let bytes_max = *rng.pick(&[30, 300, 70_000]);
    let compression = compression.map_err(|status| status.message)?;
    let mut decoder = MessageDecoder::new(bytes_max, compression);

    let mut body = Vec::new();
    let mut expected_messages = Vec::new();
    for _ in 0..rng.between(1, 8) {
        let DrawnMessage { flag, payload, decoded } =
            draw_message(rng, bytes_max, encoding == Some("gzip"));
        steps.note(format!("{encoding:?}: flag {flag}, {} of {bytes_max} bytes", payload.len()));

        let start = body.len();
        body.push(flag);
        body.extend_from_slice(&(payload.len() as u32).to_be_bytes());
        body.extend_from_slice(&payload);
        require!(flag != 0 || message::framed(&payload) == body[start..]);
        expected_messages.push(ExpectedMessage { start, end: body.len(), decoded });
    }
    let lengths = expected_messages.iter().map(ExpectedMessage::payload_len);
    require!(message::message_lengths(&body).eq(lengths));

    let body = Bytes::from(body);
    let mut pushed = 0;
    for expected in expected_messages {
        // An excessive length is rejected as soon as the prefix is complete.
        let prefix_end = expected.start + PREFIX_BYTES;
        let needed = if expected.payload_len() > bytes_max { prefix_end } else { expected.end };
        while pushed < needed {
            require_eq!(decoder.next_message(), Ok(None));
            let known_len = (pushed >= prefix_end).then_some(expected.payload_len());
            require_eq!(decoder.next_len(), known_len);

            if rng.chance_permille(500) {
                decoder.reserve();
            }
            for _ in 0..rng.between(1, 2) {
                let limit = *rng.pick(&[prefix_end, expected.end, body.len()]);
                let len = draw_size(rng, limit.saturating_sub(pushed));
                steps.note(format!("a chunk of {len} bytes"));
                decoder.push(body.slice(pushed..pushed + len));
                pushed += len;
            }
        }

        let decoded = decoder.next_message().map_err(|status| status.code);
        require_eq!(decoded, expected.decoded.map(Some));
        if decoded.is_err() {
            break;
        }
    }
    Ok(())
}

/// Checks the parser of `grpc-timeout`, whose value is one to eight digits and a unit.
fn check_timeout(rng: &mut Rng, steps: &Steps) -> Check {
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
    steps.note(format!("grpc-timeout: {digits}{letter}"));

    let parsed = timeout::parse(format!("{digits}{letter}").as_bytes());
    let expected = match unit {
        Some(unit) if is_number => Ok(unit * count),
        _ => Err(INTERNAL),
    };
    require_eq!(parsed.map_err(|status| status.code), expected);
    Ok(())
}
