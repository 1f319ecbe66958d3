//! `norn-trust` and Go's `crypto/x509` verify the same certificate chains, which
//! `tests/golang/chains` generates from seeds.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use norn_net::trust::{CertVerifier, Certificate, Purpose, TrustStore, Verification};
use norn_tests::command::{find_tool, run};
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;
use serde_json::Value;

/// `NORN_CHAIN_SEEDS=FIRST..END` selects others. `.ci/run` tries 10,000.
const DEFAULT_SEEDS: &str = "0..40";

/// How many differences a failure describes.
const PRINTED_MAX: usize = 20;

/// A difference from Go that the manual lists.
struct KnownDifference {
    /// The beginning of its row in `docs/reference/differences.md`.
    row: &'static str,
    explains: fn(&Chain, &Verdict) -> bool,
}

const KNOWN_DIFFERENCES: [KnownDifference; 2] = [
    KnownDifference {
        row: "| a malformed URI in a certificate's SANs | ignored",
        explains: |chain, _| chain.go_error_contains("cannot parse URI"),
    },
    KnownDifference {
        row: "| keys on the curve P-224",
        explains: |chain, norn| match norn {
            Ok(()) => chain.go_error_contains("P224"),
            Err(_) => chain.variations.iter().any(|variation| variation == "P-224"),
        },
    },
];

/// The error is the verifier's message.
type Verdict = Result<(), String>;

struct Chain {
    seed: u64,
    variations: Vec<String>,
    trusted: Vec<CertificateDer<'static>>,
    /// The peer's own certificate comes first.
    presented: Vec<CertificateDer<'static>>,
    /// The server that was dialled. `None` if the peer is a client.
    host: Option<String>,
    now: u64,
    go: Verdict,
}

impl Chain {
    fn parse(line: &str) -> Chain {
        let json: Value = serde_json::from_str(line).unwrap();
        let optional_text =
            |name: &str| json[name].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
        let texts = |name: &str| {
            json[name].as_array().unwrap().iter().map(|value| value.as_str().unwrap().to_owned())
        };
        let certificates =
            |name| texts(name).map(|text| BASE64_STANDARD.decode(text).unwrap().into()).collect();

        Chain {
            seed: json["seed"].as_u64().unwrap(),
            variations: texts("variations").collect(),
            trusted: certificates("trusted"),
            presented: certificates("presented"),
            host: optional_text("host"),
            now: json["now"].as_u64().unwrap(),
            go: optional_text("error").map_or(Ok(()), Err),
        }
    }

    fn go_error_contains(&self, text: &str) -> bool {
        self.go.as_ref().is_err_and(|error| error.contains(text))
    }

    fn trust_store(&self) -> Result<TrustStore, String> {
        let block = |der| {
            let text = BASE64_STANDARD.encode(der);
            format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n")
        };
        let pem: String = self.trusted.iter().map(block).collect();

        TrustStore::parse(pem.as_bytes(), "ca.pem").map_err(|error| error.to_string())
    }

    fn verify(&self) -> Verdict {
        let trust_store = self.trust_store()?;
        let presented: Result<Vec<_>, _> =
            self.presented.iter().map(|der| Certificate::parse(der)).collect();
        let presented = presented.map_err(|error| error.to_string())?;

        let host = self.host.as_deref();
        let purpose = if host.is_some() { Purpose::Server } else { Purpose::Client };
        trust_store
            .verify(&presented[0], &presented[1..], purpose, host, self.now as i64)
            .map_err(|error| error.text)
    }

    /// Verifies the chain as a handshake with `--strict-cert-verification` does.
    fn passes_strict_verification(&self) -> bool {
        let Ok(trust_store) = self.trust_store() else { return false };
        let verifier = CertVerifier::new(Some(Arc::new(trust_store)), None)
            .with_verification(Verification::Strict);

        let (leaf, intermediates) = self.presented.split_first().unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(self.now));
        match self.host.as_deref().map(ServerName::try_from) {
            None => verifier.verify_client_cert(leaf, intermediates, now).is_ok(),
            Some(Ok(name)) => {
                verifier.verify_server_cert(leaf, intermediates, &name, &[], now).is_ok()
            }
            Some(Err(_)) => false,
        }
    }
}

/// Returns `None` if the generator is not installed.
fn generate_chains() -> Option<Vec<Chain>> {
    let generator = find_tool("NORN_TEST_CHAINS", "norn-chains")?;
    let seeds = std::env::var("NORN_CHAIN_SEEDS").unwrap_or_else(|_| DEFAULT_SEEDS.to_owned());
    let (first, end) = seeds.split_once("..").expect("NORN_CHAIN_SEEDS has the form FIRST..END");

    let output = run(Command::new(generator).args([first, end]), Duration::from_secs(1800)).ok();
    Some(output.lines().map(Chain::parse).collect())
}

#[test]
fn generated_chains_get_the_verdict_of_go() {
    let Some(chains) = generate_chains() else { return };
    assert!(!chains.is_empty(), "the range of seeds is empty");

    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut unexplained = Vec::new();
    for chain in &chains {
        let norn = chain.verify();
        let is_strictly_valid = chain.passes_strict_verification();
        assert!(norn.is_ok() || !is_strictly_valid, "seed {}: strict accepts more", chain.seed);

        let known = KNOWN_DIFFERENCES.iter().find(|known| (known.explains)(chain, &norn));
        let outcome = match (&chain.go, &norn, known) {
            (Ok(()), Ok(()), _) if is_strictly_valid => "accepted by both",
            (Ok(()), Ok(()), _) => "accepted by both, but not by strict verification",
            (Err(_), Err(_), _) => "rejected by both",
            (_, _, Some(known)) => known.row,
            (go, _, None) => {
                let Chain { seed, variations, .. } = chain;
                unexplained.push(format!("seed {seed} {variations:?}: Go {go:?}, Norn {norn:?}"));
                "unexplained"
            }
        };
        *counts.entry(outcome).or_default() += 1;
    }

    println!("{counts:#?}");
    unexplained.truncate(PRINTED_MAX);
    assert!(unexplained.is_empty(), "{}", unexplained.join("\n"));
}

#[test]
fn manual_lists_the_known_differences() {
    let manual = norn_tests::page::read("reference/differences.md");

    for KnownDifference { row, .. } in KNOWN_DIFFERENCES {
        assert!(manual.contains(row), "differences.md has no row that starts with {row:?}");
    }
}
