//! The frame of a response. What release 0.6.0 cannot decode follows the response, where its
//! clients ignore it.

use std::collections::BTreeMap;

use norn_replica::member::{Refusal, Reply, Response};
use serde::{Deserialize, Serialize};

use super::frames;
use crate::error::ConnectionError;

/// The number of a response that only shows that the member is at work.
const KEEP_ALIVE: u64 = u64::MAX;

#[derive(Serialize, Deserialize)]
enum Addition {
    None,
    /// The refusal for which the response has a more general one.
    Refusal(Refusal),
    Status {
        committed: u64,
        lags: BTreeMap<String, u64>,
        log_bytes: u64,
        snapshot_bytes: u64,
        version: u32,
        programs: BTreeMap<String, u32>,
    },
}

pub(crate) fn keep_alive() -> Vec<u8> {
    encode(KEEP_ALIVE, Response { position: 0, result: Err(Refusal::Busy) })
}

pub(crate) fn encode(number: u64, mut response: Response) -> Vec<u8> {
    let addition = match &mut response.result {
        Ok(Reply::Status(status)) => Addition::Status {
            committed: status.committed,
            lags: std::mem::take(&mut status.lags),
            log_bytes: status.log_bytes,
            snapshot_bytes: status.snapshot_bytes,
            version: status.version,
            programs: std::mem::take(&mut status.programs),
        },
        Err(refusal @ (Refusal::Overloaded(_) | Refusal::DiskStalled | Refusal::Disputed)) => {
            Addition::Refusal(std::mem::replace(refusal, Refusal::Busy))
        }
        Err(refusal @ Refusal::NotPermitted) => {
            let final_refusal = Refusal::Undecodable(refusal.to_string());
            Addition::Refusal(std::mem::replace(refusal, final_refusal))
        }
        _ => Addition::None,
    };

    frames::encode(&(number, response, addition))
}

pub(crate) fn decode(body: &[u8]) -> Result<(u64, Response), ConnectionError> {
    let ((number, mut response), rest) = frames::decode::<(u64, Response)>(body)?;

    match (postcard::from_bytes(rest), &mut response.result) {
        (Ok(Addition::Refusal(refusal)), result) => *result = Err(refusal),
        (
            Ok(Addition::Status { committed, lags, log_bytes, snapshot_bytes, version, programs }),
            Ok(Reply::Status(status)),
        ) => {
            status.committed = committed;
            status.lags = lags;
            status.log_bytes = log_bytes;
            status.snapshot_bytes = snapshot_bytes;
            status.version = version;
            status.programs = programs;
        }
        _ => {}
    }
    Ok((number, response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_client_reads_a_new_refusal_as_a_temporary_one() {
        let refusal = Refusal::Overloaded("3 clients".to_owned());
        let frame = encode(7, Response { position: 1, result: Err(refusal.clone()) });

        let ((_, earlier), _) = frames::decode::<(u64, Response)>(&frame[4..]).unwrap();
        assert_eq!(earlier.result.unwrap_err(), Refusal::Busy);
        assert_eq!(decode(&frame[4..]).unwrap().1.result.unwrap_err(), refusal);
    }
}
