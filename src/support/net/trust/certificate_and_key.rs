//! A certificate and its private key, read from files.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::trust::error::{ContentError, LoadError};
use crate::trust::reloading::{Registry, Reloading};
use crate::trust::{Certificate, pem, private_key, read_file};

/// Paths of a certificate and its key. The certificate file may also contain intermediates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyPairPaths {
    pub cert: String,
    pub key: String,
}

impl KeyPairPaths {
    pub fn is_empty(&self) -> bool {
        self.cert.is_empty() && self.key.is_empty()
    }

    /// Reads and parses both files.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or the key does not match the certificate. The message is
    /// Go's, followed by the path.
    pub fn load(&self) -> Result<Arc<SingleCertAndKey>, LoadError> {
        self.parse(&read_file(&self.cert)?, &read_file(&self.key)?)
    }

    fn parse(&self, cert_file: &[u8], key_file: &[u8]) -> Result<Arc<SingleCertAndKey>, LoadError> {
        let KeyPairPaths { cert, key } = self;
        let chain = certificates(cert_file).map_err(|error| LoadError::invalid(cert, error))?;
        let leaf =
            Certificate::parse(&chain[0]).map_err(|error| LoadError::invalid(cert, error))?;
        let signing = private_key(key_file).map_err(|error| LoadError::invalid(key, error))?;

        let public = signing.public_key();
        let public = public.as_ref().map_or(&[][..], |public| public.as_ref());
        if leaf.key.info != public {
            let cert = cert.clone();
            let key = key.clone();
            return Err(if leaf.key.has_same_algorithm(public) {
                LoadError::KeyMismatch { cert, key }
            } else {
                LoadError::KeyTypeMismatch { cert, key }
            });
        }
        Ok(Arc::new(CertifiedKey::new(chain, signing).into()))
    }
}

/// A key pair whose files may be replaced at any time, and one after the other. They are read for
/// every handshake.
#[derive(Debug)]
pub struct ReloadingKeyPair {
    pair: KeyPairPaths,
    last: Reloading<ParsedKeyPair>,
}

#[derive(Clone, Debug)]
struct ParsedKeyPair {
    resolver: Arc<SingleCertAndKey>,
    chain: Arc<[CertificateDer<'static>]>,
}

impl ReloadingKeyPair {
    pub fn new(pair: &KeyPairPaths) -> ReloadingKeyPair {
        static IN_USE: Registry<ParsedKeyPair> = Registry::new(BTreeMap::new());
        let last = Reloading::new(&IN_USE, vec![pair.cert.clone(), pair.key.clone()]);
        ReloadingKeyPair { pair: pair.clone(), last }
    }

    /// Like [`KeyPairPaths::load`], but returns the last valid pair while the files are invalid.
    ///
    /// # Errors
    /// The files have never been valid.
    pub fn load(&self) -> Result<Arc<SingleCertAndKey>, LoadError> {
        Ok(self.reload()?.resolver)
    }

    /// Why the last read did not use the files as they were, if so.
    pub fn reload_error(&self) -> Option<String> {
        self.last.error().map(|error| error.to_string())
    }

    /// The certificates that a handshake would present now, starting with the leaf.
    ///
    /// # Errors
    /// The files have never been valid.
    pub fn load_chain(&self) -> Result<Vec<Certificate>, LoadError> {
        let chain = self.reload()?.chain;
        Ok(chain.iter().filter_map(|der| Certificate::parse(der).ok()).collect())
    }

    /// The path of the certificate file.
    pub fn cert_path(&self) -> &str {
        &self.pair.cert
    }

    fn reload(&self) -> Result<ParsedKeyPair, LoadError> {
        self.last.read(|files, _| {
            let resolver = self.pair.parse(&files[0], &files[1])?;
            Ok(ParsedKeyPair { resolver, chain: certificates(&files[0])?.into() })
        })
    }
}

/// Reads the certificates of a file. There is at least one.
fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, ContentError> {
    let (found, others): (Vec<_>, Vec<_>) =
        pem::blocks(file).into_iter().partition(|block| block.label == "CERTIFICATE");
    if !found.is_empty() {
        return Ok(found.into_iter().map(|block| block.bytes.into()).collect());
    }
    Err(match &others[..] {
        [] => ContentError::NoPemInCertificateFile,
        [key] if key.label.ends_with("PRIVATE KEY") => ContentError::KeyInsteadOfCertificate,
        others => ContentError::NoCertificate { labels: labels(others) },
    })
}

fn private_key(file: &[u8]) -> Result<Arc<dyn rustls::sign::SigningKey>, ContentError> {
    let blocks = pem::blocks(file);
    let is_key = |label: &str| label == "PRIVATE KEY" || label.ends_with(" PRIVATE KEY");
    if let Some(block) = blocks.iter().find(|block| is_key(&block.label)) {
        return private_key::parse_private_key(block);
    }
    Err(match &blocks[..] {
        [] => ContentError::NoPemInKeyFile,
        [one] if one.label == "CERTIFICATE" => ContentError::CertificateInsteadOfKey,
        others => ContentError::NoKey { labels: labels(others) },
    })
}

fn labels(blocks: &[pem::Block]) -> Vec<String> {
    blocks.iter().map(|block| block.label.clone()).collect()
}
