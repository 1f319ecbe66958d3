//! JWTs for `--auth-token=jwt,...`. A token names its user. Every member with the key accepts it,
//! even after a restart. Any change to users or roles invalidates all tokens.
//!
//! etcd also signs with ES512, which `jsonwebtoken` lacks.

mod verified;

use std::time::Duration;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self as algorithms, KeyPair as _, RsaEncoding, UnparsedPublicKey};
use aws_lc_rs::signature::{EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, RsaKeyPair};
use aws_lc_rs::signature::{RsaParameters, VerificationAlgorithm};
use aws_lc_rs::{hmac, rsa};
use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use norn_go as go;
use norn_net::trust::{RsaPssKey, SmallRsa, SmallRsaPublic};
use rustls::SignatureScheme;
use serde_json::Value;

use self::verified::VerifiedTokens;

const DEFAULT_TTL: Duration = Duration::from_secs(5 * 60);

/// The encoding of a token's parts. As in Go, the unused bits of the last digit are ignored.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

/// Go counts seconds from the year 1 in 64 bits, so a later Unix time overflows in etcd.
const TIME_CLAIM_MAX: f64 = (i64::MAX - 62_135_596_800) as f64;

const INVALID: &str = "auth: invalid auth options: --auth-token";

/// Why the options of `--auth-token=jwt` are rejected.
#[derive(Debug, thiserror::Error)]
pub enum JwtError {
    #[error("{INVALID}: {option:?} has no value")]
    MissingValue { option: String },
    #[error("{INVALID}: {0}")]
    Ttl(#[source] go::DurationError),
    #[error(
        "{INVALID}: sign-method={method:?}: it must be one of RS, PS, ES or HS with 256, 384 or \
         512, or EdDSA"
    )]
    UnknownMethod { method: String },
    #[error(transparent)]
    File(#[from] norn_net::trust::LoadError),
    #[error("{INVALID}: priv-key must name a file with the secret")]
    NoSecret,
    #[error("{INVALID}: pub-key or priv-key must name a file with a key")]
    NoKey,
    #[error("{INVALID}: {path} has no key for {method}")]
    UnsuitableKey { path: String, method: String },
    #[error("{INVALID}: pub-key does not match priv-key")]
    KeyMismatch,
}

/// Algorithm of a signing method.
#[derive(Clone, Copy)]
enum SigningFamily {
    /// RSA. The last field is for keys that `aws-lc-rs` does not accept.
    Rsa(&'static RsaParameters, &'static dyn RsaEncoding, SignatureScheme),
    Ecdsa(&'static EcdsaSigningAlgorithm, &'static dyn VerificationAlgorithm),
    Ed25519,
    Hmac(hmac::Algorithm),
}

fn signing_family(method: &str) -> Option<SigningFamily> {
    use algorithms as a;
    Some(match method {
        "RS256" => SigningFamily::Rsa(
            &a::RSA_PKCS1_2048_8192_SHA256,
            &a::RSA_PKCS1_SHA256,
            SignatureScheme::RSA_PKCS1_SHA256,
        ),
        "RS384" => SigningFamily::Rsa(
            &a::RSA_PKCS1_2048_8192_SHA384,
            &a::RSA_PKCS1_SHA384,
            SignatureScheme::RSA_PKCS1_SHA384,
        ),
        "RS512" => SigningFamily::Rsa(
            &a::RSA_PKCS1_2048_8192_SHA512,
            &a::RSA_PKCS1_SHA512,
            SignatureScheme::RSA_PKCS1_SHA512,
        ),
        "PS256" => SigningFamily::Rsa(
            &a::RSA_PSS_2048_8192_SHA256,
            &a::RSA_PSS_SHA256,
            SignatureScheme::RSA_PSS_SHA256,
        ),
        "PS384" => SigningFamily::Rsa(
            &a::RSA_PSS_2048_8192_SHA384,
            &a::RSA_PSS_SHA384,
            SignatureScheme::RSA_PSS_SHA384,
        ),
        "PS512" => SigningFamily::Rsa(
            &a::RSA_PSS_2048_8192_SHA512,
            &a::RSA_PSS_SHA512,
            SignatureScheme::RSA_PSS_SHA512,
        ),
        "ES256" => {
            SigningFamily::Ecdsa(&a::ECDSA_P256_SHA256_FIXED_SIGNING, &a::ECDSA_P256_SHA256_FIXED)
        }
        "ES384" => {
            SigningFamily::Ecdsa(&a::ECDSA_P384_SHA384_FIXED_SIGNING, &a::ECDSA_P384_SHA384_FIXED)
        }
        "ES512" => {
            SigningFamily::Ecdsa(&a::ECDSA_P521_SHA512_FIXED_SIGNING, &a::ECDSA_P521_SHA512_FIXED)
        }
        "EdDSA" => SigningFamily::Ed25519,
        "HS256" => SigningFamily::Hmac(hmac::HMAC_SHA256),
        "HS384" => SigningFamily::Hmac(hmac::HMAC_SHA384),
        "HS512" => SigningFamily::Hmac(hmac::HMAC_SHA512),
        _ => return None,
    })
}

#[derive(Debug)]
enum Signer {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    SmallRsa(SmallRsa, SignatureScheme),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
    Hmac(hmac::Key),
}

#[derive(Debug)]
enum Verifier {
    Public(UnparsedPublicKey<Vec<u8>>),
    SmallRsa(SmallRsaPublic, SignatureScheme),
    /// The first key is several times faster, but accepts only the usual length of salt.
    RsaPss(UnparsedPublicKey<Vec<u8>>, RsaPssKey, SignatureScheme),
    Hmac(hmac::Key),
}

#[derive(Debug)]
pub(crate) struct JwtProvider {
    method: String,
    /// `None`: this member can check tokens, but not issue them.
    signer: Option<Signer>,
    verifier: Verifier,
    verified: VerifiedTokens,
    ttl: Duration,
}

/// The user of a token, and the auth revision at which it was issued.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Claims {
    pub user: String,
    pub revision: u64,
}

/// The options in `--auth-token` that its type of token does not have.
pub(crate) fn unknown_options(flag: &str) -> impl Iterator<Item = &str> {
    let known: &[&str] =
        if flag.starts_with("jwt,") { &["sign-method", "pub-key", "priv-key", "ttl"] } else { &[] };

    let names = flag.split(',').skip(1).filter_map(|option| option.split('=').next());
    names.filter(move |name| !name.is_empty() && !known.contains(name))
}

impl JwtProvider {
    /// How long the tokens that this member issues are valid.
    pub(crate) fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Parses `--auth-token`. `None` if it does not select JWTs.
    ///
    /// # Errors
    /// An option is wrong, or a key file does not fit the method.
    pub(crate) fn from_flag(flag: &str) -> Result<Option<JwtProvider>, JwtError> {
        let mut options = flag.split(',');
        if options.next() != Some("jwt") {
            return Ok(None);
        }

        let mut method = "";
        let mut public = "";
        let mut private = "";
        let mut ttl = DEFAULT_TTL;
        for option in options {
            let (name, value) = option
                .split_once('=')
                .ok_or_else(|| JwtError::MissingValue { option: option.to_owned() })?;
            match name {
                "sign-method" => method = value,
                "pub-key" => public = value,
                "priv-key" => private = value,
                "ttl" if !value.is_empty() => {
                    ttl = go::parse_unsigned_duration(value).map_err(JwtError::Ttl)?;
                }
                _ => {}
            }
        }

        let ttl = if ttl.is_zero() { DEFAULT_TTL } else { ttl };
        let family = signing_family(method)
            .ok_or_else(|| JwtError::UnknownMethod { method: method.to_owned() })?;

        // An empty file counts as missing, as in etcd. With an empty secret, every client could
        // sign tokens.
        let file = |path: &str| -> Result<_, JwtError> {
            if path.is_empty() {
                return Ok(None);
            }
            let bytes = norn_net::trust::read_file(path)?;
            Ok((!bytes.is_empty()).then_some(bytes))
        };
        let public_file = file(public)?;
        let private_file = file(private)?;

        let unfit = |path: &str| JwtError::UnsuitableKey {
            path: path.to_owned(),
            method: method.to_owned(),
        };
        let (signer, verifier) = match family {
            SigningFamily::Hmac(algorithm) => {
                let secret = private_file.ok_or(JwtError::NoSecret)?;
                let key = hmac::Key::new(algorithm, &secret);
                (Some(Signer::Hmac(key.clone())), Verifier::Hmac(key))
            }
            family => {
                let signer = private_file
                    .map(|file| read_private(family, &file).ok_or_else(|| unfit(private)))
                    .transpose()?;
                let key = match (&public_file, &signer) {
                    (Some(file), _) => read_public(file).ok_or_else(|| unfit(public))?,
                    (None, Some(signer)) => signer.public(),
                    (None, None) => return Err(JwtError::NoKey),
                };
                (signer, family.verifier(key))
            }
        };

        let verified = VerifiedTokens::default();
        let provider = JwtProvider { method: method.to_owned(), signer, verifier, verified, ttl };
        provider.check_pair()?;
        Ok(Some(provider))
    }

    fn check_pair(&self) -> Result<(), JwtError> {
        match self.sign(b"") {
            Some(signature) if !self.is_valid_signature(b"", &signature) => {
                Err(JwtError::KeyMismatch)
            }
            _ => Ok(()),
        }
    }

    /// Issues a token. `None` if this member has no private key. `now` is Unix time.
    pub(crate) fn issue(&self, claims: &Claims, now: Duration) -> Option<String> {
        let header = serde_json::json!({ "alg": self.method, "typ": "JWT" });
        let body = serde_json::json!({
            "username": claims.user,
            "revision": claims.revision,
            "exp": (now + self.ttl).as_secs(),
        });

        let signed =
            format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(body.to_string()));
        let signature = self.sign(signed.as_bytes())?;
        Some(format!("{signed}.{}", BASE64.encode(signature)))
    }

    /// Verifies a token. `None` if it was not signed with our key and method, has expired, or is
    /// not valid yet.
    pub(crate) fn claims(&self, token: &str, now: Duration) -> Option<Claims> {
        self.claims_and_expiry(token, now).map(|(claims, _)| claims)
    }

    /// Verifies a token, and also returns its expiry as Unix time. That is `Duration::MAX` for a
    /// token that never expires.
    pub(crate) fn claims_and_expiry(
        &self,
        token: &str,
        now: Duration,
    ) -> Option<(Claims, Duration)> {
        let body = self.authentic_body(token)?;

        // etcd checks only these two of the registered claims. It ignores `iat`, `aud` and `iss`.
        let not_before = time_claim(body.get("nbf"), Duration::ZERO)?;
        let expiry = time_claim(body.get("exp"), Duration::MAX)?;
        if now < not_before || now >= expiry {
            return None;
        }

        let user = body.get("username")?.as_str()?.to_owned();
        // Some libraries write every number with a fraction or an exponent.
        let revision = body.get("revision")?;
        let revision = revision.as_u64().or_else(|| Some(revision.as_f64()? as u64))?;

        Some((Claims { user, revision }, expiry))
    }

    /// The body of a token, if it was signed with our key and method.
    fn authentic_body(&self, token: &str) -> Option<Value> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, body) = signed.split_once('.')?;

        // The method comes from our flags: a token must not choose how it is checked.
        if decode_json(header)?.get("alg")?.as_str()? != self.method {
            return None;
        }

        let signature = BASE64.decode(signature).ok()?;
        let verify = || self.is_valid_signature(signed.as_bytes(), &signature);
        if !self.verified.contains_or_verify(token, verify) {
            return None;
        }

        decode_json(body)
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        match self.signer.as_ref()? {
            Signer::Rsa(key, encoding) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(*encoding, &random, message, &mut signature).ok()?;
                Some(signature)
            }
            Signer::SmallRsa(key, scheme) => key.sign(*scheme, message),
            Signer::Ecdsa(key) => Some(key.sign(&random, message).ok()?.as_ref().to_vec()),
            Signer::Ed25519(key) => Some(key.sign(message).as_ref().to_vec()),
            Signer::Hmac(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
        }
    }

    fn is_valid_signature(&self, message: &[u8], signature: &[u8]) -> bool {
        match &self.verifier {
            Verifier::Public(key) => key.verify(message, signature).is_ok(),
            Verifier::SmallRsa(key, scheme) => key.is_valid_signature(*scheme, message, signature),
            Verifier::RsaPss(usual_salt, any_salt, scheme) => {
                usual_salt.verify(message, signature).is_ok()
                    || any_salt.is_valid_signature(*scheme, message, signature)
            }
            Verifier::Hmac(key) => hmac::verify(key, message, signature).is_ok(),
        }
    }
}

impl SigningFamily {
    /// Makes the verifier for a public key.
    fn verifier(self, key: Vec<u8>) -> Verifier {
        let algorithm: &dyn VerificationAlgorithm = match self {
            SigningFamily::Rsa(parameters, _, scheme) => {
                return rsa_verifier(parameters, scheme, key);
            }
            SigningFamily::Ecdsa(_, algorithm) => algorithm,
            SigningFamily::Ed25519 => &algorithms::ED25519,
            SigningFamily::Hmac(_) => unreachable!("a secret is not a public key"),
        };
        Verifier::Public(UnparsedPublicKey::new(algorithm, key))
    }
}

fn rsa_verifier(
    parameters: &'static RsaParameters,
    scheme: SignatureScheme,
    key: Vec<u8>,
) -> Verifier {
    let is_pss = matches!(
        scheme,
        SignatureScheme::RSA_PSS_SHA256
            | SignatureScheme::RSA_PSS_SHA384
            | SignatureScheme::RSA_PSS_SHA512
    );
    if is_pss && let Some(any_salt) = RsaPssKey::parse(&key) {
        return Verifier::RsaPss(UnparsedPublicKey::new(parameters, key), any_salt, scheme);
    }

    match SmallRsaPublic::read(&key) {
        Some(small) => Verifier::SmallRsa(small, scheme),
        None => Verifier::Public(UnparsedPublicKey::new(parameters, key)),
    }
}

fn decode_json(part: &str) -> Option<Value> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

/// Reads the claim `exp` or `nbf` as Unix time. As in etcd, fractions of a second are dropped, and
/// a claim of zero counts as absent. Returns `None` if the claim is not a time.
fn time_claim(claim: Option<&Value>, if_absent: Duration) -> Option<Duration> {
    let Some(claim) = claim else { return Some(if_absent) };
    let seconds = claim.as_f64()?;

    if seconds == 0.0 {
        return Some(if_absent);
    }

    // The cast turns a negative time into the epoch.
    (seconds < TIME_CLAIM_MAX).then(|| Duration::from_secs(seconds as u64))
}

impl Signer {
    fn public(&self) -> Vec<u8> {
        match self {
            Signer::Rsa(key, _) => key.public_key().as_ref().to_vec(),
            Signer::SmallRsa(key, _) => key.public().to_vec(),
            Signer::Ecdsa(key) => key.public_key().as_ref().to_vec(),
            Signer::Ed25519(key) => key.public_key().as_ref().to_vec(),
            Signer::Hmac(_) => unreachable!("a secret has no public key"),
        }
    }
}

fn read_private(family: SigningFamily, file: &[u8]) -> Option<Signer> {
    norn_net::trust::blocks(file).iter().find_map(|block| {
        let der = &block.bytes;
        match family {
            SigningFamily::Rsa(_, encoding, scheme) => {
                let key = rsa::KeyPair::from_pkcs8(der).or_else(|_| rsa::KeyPair::from_der(der));
                match key {
                    Ok(key) => Some(Signer::Rsa(key, encoding)),
                    Err(_) => Some(Signer::SmallRsa(SmallRsa::read(der)?, scheme)),
                }
            }
            SigningFamily::Ecdsa(algorithm, _) => {
                let key = EcdsaKeyPair::from_pkcs8(algorithm, der)
                    .or_else(|_| EcdsaKeyPair::from_private_key_der(algorithm, der));
                Some(Signer::Ecdsa(key.ok()?))
            }
            SigningFamily::Ed25519 => {
                Some(Signer::Ed25519(Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?))
            }
            SigningFamily::Hmac(_) => None,
        }
    })
}

/// Reads a public key: from a file with the key itself, or from a certificate.
fn read_public(file: &[u8]) -> Option<Vec<u8>> {
    norn_net::trust::blocks(file).into_iter().find_map(|block| match &*block.label {
        "CERTIFICATE" => norn_net::trust::public_key(&block.bytes),
        label if label.ends_with("PUBLIC KEY") => Some(block.bytes),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1_800_000_000);

    fn claims() -> Claims {
        Claims { user: "root".to_owned(), revision: 7 }
    }

    /// Writes a key pair into two files of this directory.
    fn write_key_pair(
        dir: &std::path::Path,
        algorithm: &'static rcgen::SignatureAlgorithm,
    ) -> (String, String) {
        let key = rcgen::KeyPair::generate_for(algorithm).unwrap();
        let file = |name: &str, text: String| {
            std::fs::write(dir.join(name), text).unwrap();
            dir.join(name).display().to_string()
        };
        (file("public", key.public_key_pem()), file("private", key.serialize_pem()))
    }

    /// A well-formed token for root, with the signature of another user's token. Only the check of
    /// the signature can reject it.
    fn forge(tokens: &JwtProvider) -> String {
        let roots = tokens.issue(&claims(), NOW).unwrap();
        let alices = tokens.issue(&Claims { user: "alice".to_owned(), ..claims() }, NOW).unwrap();

        let (signed, _) = roots.rsplit_once('.').unwrap();
        let (_, signature) = alices.rsplit_once('.').unwrap();
        format!("{signed}.{signature}")
    }

    #[test]
    fn small_rsa_key_rejects_a_forgery() {
        let key = concat!(env!("CARGO_MANIFEST_DIR"), "/../support/net/fixtures/small.key");

        for method in ["RS256", "RS384", "RS512", "PS256", "PS384"] {
            let flag = format!("jwt,sign-method={method},priv-key={key}");
            let tokens = JwtProvider::from_flag(&flag).unwrap().unwrap();
            let token = tokens.issue(&claims(), NOW).unwrap();

            assert_eq!(tokens.claims(&token, NOW), Some(claims()), "{method}");
            assert_eq!(tokens.claims(&forge(&tokens), NOW), None, "{method}");
        }
    }

    #[test]
    fn token_is_valid_from_nbf_until_before_exp() {
        let dir = tempfile::tempdir().unwrap();
        let (_, secret) = write_key_pair(dir.path(), &rcgen::PKCS_ED25519);
        let flag = format!("jwt,sign-method=HS256,priv-key={secret}");
        let tokens = JwtProvider::from_flag(&flag).unwrap().unwrap();

        let header = BASE64.encode(r#"{"alg":"HS256"}"#);
        let body = BASE64.encode(r#"{"username":"root","revision":7,"nbf":100.9,"exp":200.9}"#);
        let signed = format!("{header}.{body}");
        let token = format!("{signed}.{}", BASE64.encode(tokens.sign(signed.as_bytes()).unwrap()));

        for (now_ms, is_valid) in
            [(99_999, false), (100_000, true), (199_999, true), (200_000, false)]
        {
            let verified = tokens.claims(&token, Duration::from_millis(now_ms));
            assert_eq!(verified.is_some(), is_valid, "at {now_ms} ms");
        }
    }

    #[test]
    fn every_method_signs_and_verifies() {
        for (methods, algorithm) in [
            (&["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"][..], &rcgen::PKCS_RSA_SHA256),
            (&["ES256"], &rcgen::PKCS_ECDSA_P256_SHA256),
            (&["ES384"], &rcgen::PKCS_ECDSA_P384_SHA384),
            (&["ES512"], &rcgen::PKCS_ECDSA_P521_SHA512),
            (&["EdDSA"], &rcgen::PKCS_ED25519),
            (&["HS256", "HS384", "HS512"], &rcgen::PKCS_ED25519),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let (public, private) = write_key_pair(dir.path(), algorithm);
            for method in methods {
                let read = |keys: &str| {
                    JwtProvider::from_flag(&format!("jwt,sign-method={method},{keys},ttl=1m"))
                };
                let tokens =
                    read(&format!("pub-key={public},priv-key={private}")).unwrap().unwrap();
                let token = tokens.issue(&claims(), NOW).unwrap();
                assert_eq!(tokens.claims(&token, NOW), Some(claims()), "{method}");
                assert_eq!(tokens.claims(&token, NOW + Duration::from_secs(60)), None);
                assert_eq!(tokens.claims(&forge(&tokens), NOW), None, "{method}");
                assert!(read(&format!("priv-key={private}")).unwrap().is_some());
                if !method.starts_with("HS") {
                    let reader = read(&format!("pub-key={public}")).unwrap().unwrap();
                    assert_eq!(reader.claims(&token, NOW), Some(claims()));
                    assert_eq!(reader.issue(&claims(), NOW), None);
                }
            }
        }
    }

    #[test]
    fn invalid_jwt_options_are_explained() {
        let error = |flag: &str| JwtProvider::from_flag(flag).map(drop).unwrap_err().to_string();
        assert!(error("jwt").contains("sign-method"));
        assert!(error("jwt,sign-method=none").contains("it must be one of"));
        assert!(error("jwt,sign-method=RS256").contains("must name a file"));
        assert!(error("jwt,sign-method=RS256,pub-key=/none").contains("open /none"));
        assert!(error("jwt,sign-method=HS256,ttl=soon").contains("soon"));
        assert!(JwtProvider::from_flag("simple").unwrap().is_none());
        let dir = tempfile::tempdir().unwrap();
        let empty = dir.path().join("empty");
        std::fs::write(&empty, "").unwrap();
        let flag = format!("jwt,sign-method=HS256,priv-key={}", empty.display());
        assert!(error(&flag).contains("a file with the secret"));
        let other = tempfile::tempdir().unwrap();
        let (public, _) = write_key_pair(dir.path(), &rcgen::PKCS_ED25519);
        let (_, private) = write_key_pair(other.path(), &rcgen::PKCS_ED25519);
        let flag = format!("jwt,sign-method=EdDSA,pub-key={public},priv-key={private}");
        assert!(error(&flag).contains("does not match"));
    }
}
