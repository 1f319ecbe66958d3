//! Both servers get the same well-formed JWTs, for every signing method, and must accept the same
//! ones. The tokens are signed here, as an operator's own token service would sign them.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self as aws_lc, EcdsaKeyPair, Ed25519KeyPair, RsaKeyPair};
use aws_lc_rs::{hmac, signature::RsaEncoding};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use norn_net::trust::SmallRsa;
use norn_tests::authority::OpensslCerts;
use norn_tests::req::put;
use norn_tests::{Server, ServerSetup};
use rustls::SignatureScheme;
use tonic::Code;

use crate::api::auth::{enable_auth, with_metadata};
use crate::security::certificates::server_binaries;

/// The claims of a valid token. Its revision is above any that the test reaches, which both
/// servers accept for a write.
const ROOT: &str = r#""username":"root","revision":100"#;

/// A time claim is this far from the present, so that no test depends on its own speed.
const HOUR: u64 = 3600;

/// A private key in a PEM file. An HMAC uses the whole file as its secret.
struct Key {
    path: String,
    file: Vec<u8>,
}

impl Key {
    fn generate(openssl: &OpensslCerts, name: &str, options: &[&str]) -> Key {
        let path = openssl.path(name, "key");
        openssl.openssl(&[&["genpkey", "-out", &path], options].concat());

        Key { file: std::fs::read(&path).unwrap(), path }
    }

    fn sign(&self, method: &str, message: &[u8]) -> Vec<u8> {
        let der = norn_net::trust::blocks(&self.file).remove(0).bytes;
        let mac = |algorithm| {
            hmac::sign(&hmac::Key::new(algorithm, &self.file), message).as_ref().to_vec()
        };
        let ecdsa = |algorithm| {
            let key = EcdsaKeyPair::from_pkcs8(algorithm, &der).unwrap();
            key.sign(&SystemRandom::new(), message).unwrap().as_ref().to_vec()
        };
        let rsa = |encoding, scheme| sign_with_rsa(&der, encoding, scheme, message);

        match method {
            "HS256" => mac(hmac::HMAC_SHA256),
            "HS384" => mac(hmac::HMAC_SHA384),
            "HS512" => mac(hmac::HMAC_SHA512),
            "ES256" => ecdsa(&aws_lc::ECDSA_P256_SHA256_FIXED_SIGNING),
            "ES384" => ecdsa(&aws_lc::ECDSA_P384_SHA384_FIXED_SIGNING),
            "ES512" => ecdsa(&aws_lc::ECDSA_P521_SHA512_FIXED_SIGNING),
            "RS256" => rsa(&aws_lc::RSA_PKCS1_SHA256, SignatureScheme::RSA_PKCS1_SHA256),
            "RS384" => rsa(&aws_lc::RSA_PKCS1_SHA384, SignatureScheme::RSA_PKCS1_SHA384),
            "RS512" => rsa(&aws_lc::RSA_PKCS1_SHA512, SignatureScheme::RSA_PKCS1_SHA512),
            "PS256" => rsa(&aws_lc::RSA_PSS_SHA256, SignatureScheme::RSA_PSS_SHA256),
            "PS384" => rsa(&aws_lc::RSA_PSS_SHA384, SignatureScheme::RSA_PSS_SHA384),
            "PS512" => rsa(&aws_lc::RSA_PSS_SHA512, SignatureScheme::RSA_PSS_SHA512),
            "EdDSA" => {
                let key = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&der).unwrap();
                key.sign(message).as_ref().to_vec()
            }
            _ => panic!("unknown signing method {method}"),
        }
    }
}

fn sign_with_rsa(
    der: &[u8],
    encoding: &'static dyn RsaEncoding,
    scheme: SignatureScheme,
    message: &[u8],
) -> Vec<u8> {
    // `aws-lc-rs` does not sign with keys under 2,048 bits.
    let Ok(key) = RsaKeyPair::from_pkcs8(der) else {
        return SmallRsa::read(der).unwrap().sign(scheme, message).unwrap();
    };

    let mut signature = vec![0; key.public_modulus_len()];
    key.sign(encoding, &SystemRandom::new(), message, &mut signature).unwrap();
    signature
}

/// The header and the body of a token.
fn unsigned_token(alg: &str, claims: &str) -> String {
    let header = BASE64.encode(format!(r#"{{"alg":"{alg}","typ":"JWT"}}"#));
    let body = BASE64.encode(format!("{{{claims}}}"));

    format!("{header}.{body}")
}

fn with_signature(unsigned: &str, signature: &[u8]) -> String {
    format!("{unsigned}.{}", BASE64.encode(signature))
}

struct Case {
    name: String,
    token: String,
    is_valid: bool,
}

fn valid(name: &str, token: String) -> Case {
    Case { name: name.to_owned(), token, is_valid: true }
}

fn invalid(name: &str, token: String) -> Case {
    Case { name: name.to_owned(), token, is_valid: false }
}

/// Makes the tokens for a server that has `method` and `key`.
struct Issuer<'a> {
    openssl: &'a OpensslCerts,
    method: &'a str,
    key: &'a Key,
    other_key: &'a Key,
}

impl Issuer<'_> {
    fn token(&self, claims: &str) -> String {
        let unsigned = unsigned_token(self.method, claims);
        with_signature(&unsigned, &self.key.sign(self.method, unsigned.as_bytes()))
    }

    fn forgeries(&self) -> Vec<Case> {
        let unsigned = unsigned_token(self.method, ROOT);
        let signature = self.key.sign(self.method, unsigned.as_bytes());
        let other_signature = self.other_key.sign(self.method, unsigned.as_bytes());
        let changed = unsigned_token(self.method, r#""username":"root","revision":101"#);

        vec![
            valid("unchanged", with_signature(&unsigned, &signature)),
            invalid("another key", with_signature(&unsigned, &other_signature)),
            invalid("changed claims", with_signature(&changed, &signature)),
            invalid("no signature", with_signature(&unsigned, &[])),
            invalid("zeros", with_signature(&unsigned, &vec![0; signature.len()])),
            invalid(
                "half a signature",
                with_signature(&unsigned, &signature[..signature.len() / 2]),
            ),
        ]
    }

    /// `siblings` are the methods that can use the same key.
    fn other_algorithms(&self, siblings: &[&str]) -> Vec<Case> {
        let mut cases = vec![invalid("none", with_signature(&unsigned_token("none", ROOT), &[]))];

        // The signature is right for the server's method, so only the header gives these away.
        for alg in ["none", "HS1", &self.method.to_lowercase()] {
            let unsigned = unsigned_token(alg, ROOT);
            let signature = self.key.sign(self.method, unsigned.as_bytes());
            cases.push(invalid(&format!("labelled {alg}"), with_signature(&unsigned, &signature)));
        }

        for alg in siblings.iter().filter(|alg| **alg != self.method) {
            let unsigned = unsigned_token(alg, ROOT);
            let signature = self.key.sign(alg, unsigned.as_bytes());
            cases.push(invalid(
                &format!("signed with {alg}"),
                with_signature(&unsigned, &signature),
            ));
        }

        // A server that let the token choose would take the public key for an HMAC's secret.
        let public = self.openssl.path("public", "pem");
        self.openssl.openssl(&["pkey", "-in", &self.key.path, "-pubout", "-out", &public]);
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &std::fs::read(public).unwrap());
        let unsigned = unsigned_token("HS256", ROOT);
        let signature = hmac::sign(&secret, unsigned.as_bytes());
        cases.push(invalid("public key as secret", with_signature(&unsigned, signature.as_ref())));

        cases
    }

    fn claims(&self) -> Vec<Case> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let past = now - HOUR;
        let future = now + HOUR;

        let further_claims = [
            (format!(r#""exp":{future}"#), true),
            (format!(r#""exp":{future}.5"#), true),
            (format!(r#""exp":{past}"#), false),
            (format!(r#""exp":"{future}""#), false),
            (r#""exp":0"#.to_owned(), true),
            (r#""exp":0.5"#.to_owned(), false),
            (r#""exp":-1"#.to_owned(), false),
            (r#""exp":null"#.to_owned(), false),
            (format!(r#""exp":{future},"exp":{past}"#), false),
            (format!(r#""nbf":{past}"#), true),
            (format!(r#""nbf":{future}"#), false),
            (format!(r#""nbf":{future},"exp":{}"#, future + HOUR), false),
            (format!(r#""nbf":{past},"exp":{past}"#), false),
            (format!(r#""nbf":"{past}""#), false),
            (r#""nbf":-1"#.to_owned(), true),
            (r#""nbf":null"#.to_owned(), false),
            (format!(r#""iat":{past}"#), true),
            (format!(r#""iat":{future}"#), true),
            (r#""iat":"today","aud":7,"iss":null"#.to_owned(), true),
        ];
        let mut cases: Vec<Case> = further_claims
            .into_iter()
            .map(|(name, is_valid)| Case {
                token: self.token(&format!("{ROOT},{name}")),
                name,
                is_valid,
            })
            .collect();

        cases.extend([
            valid("revision as a float", self.token(r#""username":"root","revision":1.0e2"#)),
            invalid("revision as text", self.token(r#""username":"root","revision":"100""#)),
            invalid("no revision", self.token(r#""username":"root""#)),
            invalid("no user", self.token(r#""revision":100"#)),
        ]);
        cases
    }

    /// PSS as OpenSSL signs by default, with the longest salt that fits.
    fn long_salt(&self) -> Case {
        let unsigned = unsigned_token(self.method, ROOT);
        let message = self.openssl.path("message", "txt");
        let signature = self.openssl.path("signature", "bin");
        std::fs::write(&message, &unsigned).unwrap();

        let hash = format!("-sha{}", &self.method[2..]);
        let padding = ["-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:max"];
        let command = ["dgst", &hash, "-sign", &self.key.path, "-out", &signature];
        self.openssl.openssl(&[&command[..], &padding, &[&message]].concat());

        valid("long salt", with_signature(&unsigned, &std::fs::read(signature).unwrap()))
    }
}

async fn assert_verdicts(binary: &Path, method: &str, key: &Key, cases: &[Case]) {
    let setup = ServerSetup::with_binary(binary)
        .with_short_timeouts()
        .flag("--bcrypt-cost=4")
        .flag(format!("--auth-token=jwt,sign-method={method},priv-key={}", key.path));
    let server = Server::start_with(setup);
    let client = server.client();
    enable_auth(&client).await;

    for case in cases {
        let request = with_metadata("token", &case.token, put("a", "1"));
        let response = client.kv.clone().put(request).await;

        let code = response.map_or_else(|status| status.code(), |_| Code::Ok);
        let expected = if case.is_valid { Code::Ok } else { Code::Unauthenticated };
        assert_eq!(code, expected, "{}, {method}: {}", binary.display(), case.name);
    }
}

/// `key_options` are those of `openssl genpkey`, for a key that all the methods can use.
async fn check_methods(methods: &[&str], key_options: &[&str]) {
    let dir = tempfile::tempdir().unwrap();
    let Some(openssl) = OpensslCerts::in_dir(dir.path()) else { return };
    let key = Key::generate(&openssl, "own", key_options);
    let other_key = Key::generate(&openssl, "other", key_options);
    let binaries = server_binaries();

    for method in methods {
        let issuer = Issuer { openssl: &openssl, method, key: &key, other_key: &other_key };
        let mut cases = issuer.forgeries();
        cases.extend(issuer.other_algorithms(methods));
        cases.extend(issuer.claims());
        if method.starts_with("PS") {
            cases.push(issuer.long_salt());
        }

        for binary in &binaries {
            assert_verdicts(binary, method, &key, &cases).await;
        }
    }
}

#[tokio::test]
async fn hmac_tokens_get_the_verdict_of_etcd() {
    check_methods(&["HS256", "HS384", "HS512"], &["-algorithm", "ED25519"]).await;
}

#[tokio::test]
async fn rsa_tokens_get_the_verdict_of_etcd() {
    let methods = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"];
    check_methods(&methods, &["-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"]).await;
}

/// PS512 does not fit into such a key.
#[tokio::test]
async fn small_rsa_tokens_get_the_verdict_of_etcd() {
    let methods = ["RS256", "RS384", "RS512", "PS256", "PS384"];
    check_methods(&methods, &["-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:1024"]).await;
}

#[tokio::test]
async fn ecdsa_tokens_get_the_verdict_of_etcd() {
    for (method, curve) in [("ES256", "P-256"), ("ES384", "P-384"), ("ES512", "P-521")] {
        let curve = format!("ec_paramgen_curve:{curve}");
        check_methods(&[method], &["-algorithm", "EC", "-pkeyopt", &curve]).await;
    }
}

#[tokio::test]
async fn eddsa_tokens_get_the_verdict_of_etcd() {
    check_methods(&["EdDSA"], &["-algorithm", "ED25519"]).await;
}
