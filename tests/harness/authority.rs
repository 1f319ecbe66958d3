//! Certificates for tests: a certificate authority (CA) in a directory, and the certificates that
//! it signs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};

#[derive(Debug)]
pub struct TestCa {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: PathBuf,
    /// Path of the CA's certificate.
    pub file: String,
}

/// Paths of a certificate and its key.
#[derive(Clone, Debug)]
pub struct CertAndKey {
    pub cert: String,
    pub key: String,
}

impl TestCa {
    /// Creates a CA. Its files, and those of all certificates that it signs, go in `dir`. CAs in
    /// the same directory need different names.
    pub fn new(dir: &Path, name: &str) -> TestCa {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

        let key = generate_key();
        let issuer = CertifiedIssuer::self_signed(params, key).expect("an authority");
        let file = write(dir, &format!("{name}.crt"), issuer.pem().as_bytes());
        TestCa { issuer, dir: dir.to_owned(), file }
    }

    /// Signs a certificate for 127.0.0.1 and localhost. `name` is the name of its files and its
    /// CommonName.
    pub fn issue(&self, name: &str) -> CertAndKey {
        self.issue_for(name, 1, &["127.0.0.1", "localhost"])
    }

    pub fn issue_for(&self, name: &str, serial: u64, hosts: &[&str]) -> CertAndKey {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).expect("names of hosts");
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(serial.into());
        self.sign(name, &params)
    }

    /// Like [`issue`](Self::issue), for a certificate that expires when this year begins.
    pub fn issue_expiring(&self, name: &str, year: i32) -> CertAndKey {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("a host");
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(year, 1, 1);
        self.sign(name, &params)
    }

    fn sign(&self, name: &str, params: &CertificateParams) -> CertAndKey {
        // Python verifies strictly, and demands this extension.
        let mut params = params.clone();
        params.use_authority_key_identifier_extension = true;

        let key = generate_key();
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        CertAndKey {
            cert: write(&self.dir, &format!("{name}.pem"), certificate.pem().as_bytes()),
            key: write(&self.dir, &format!("{name}.key"), key.serialize_pem().as_bytes()),
        }
    }

    /// Writes a certificate revocation list (CRL) with these serial numbers, and returns its file.
    pub fn revoke(&self, serials: &[u64]) -> String {
        let past = date_time_ymd(2020, 1, 1);
        let future = date_time_ymd(4000, 1, 1);
        let revoked = |serial: &u64| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: past,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: past,
            next_update: future,
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).expect("a list");
        write(&self.dir, "revoked.crl", list.der())
    }
}

/// A handshake costs several times as much with the library's default, which is P-384.
fn generate_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key")
}

/// Makes certificates with openssl, as most guides do. It can also make kinds that `rcgen` cannot.
#[derive(Debug)]
pub struct OpensslCerts {
    dir: PathBuf,
}

impl OpensslCerts {
    /// Returns `None`, and reports the test as skipped, if openssl is not installed.
    pub fn in_dir(dir: &Path) -> Option<OpensslCerts> {
        if !crate::skip::require_program("openssl") {
            return None;
        }
        Some(OpensslCerts { dir: dir.to_owned() })
    }

    /// Path of a file with this name and extension, whether or not it exists.
    pub fn path(&self, name: &str, end: &str) -> String {
        self.dir.join(format!("{name}.{end}")).to_str().expect("a path in UTF-8").to_owned()
    }

    pub fn openssl(&self, args: &[&str]) {
        let output = Command::new("openssl").args(args).current_dir(&self.dir).output();
        let output = output.expect("openssl runs");
        assert!(output.status.success(), "openssl {args:?}: {output:?}");
    }

    /// Generates a private key, and returns its path. `kind` is `RSA:bits`, `ED25519`, or the name
    /// of a curve.
    fn generate_key(&self, name: &str, kind: &str) -> String {
        let path = self.path(name, "key");
        let (algorithm, option) = match kind.split_once(':') {
            Some((rsa, bits)) => (rsa, format!("rsa_keygen_bits:{bits}")),
            None if kind == "ED25519" => (kind, String::new()),
            None => ("EC", format!("ec_paramgen_curve:{kind}")),
        };

        let mut args = vec!["genpkey", "-algorithm", algorithm, "-out", &path];
        if !option.is_empty() {
            args.extend(["-pkeyopt", &option]);
        }
        self.openssl(&args);
        path
    }

    /// Makes a CA. `hash` is the openssl option for the hash of its signature.
    pub fn create_ca(&self, name: &str, key: &str, hash: &str) {
        let key = self.generate_key(name, key);
        let cert = self.path(name, "crt");
        let subject = format!("/CN={name}");

        let mut args = vec!["req", "-new", "-x509", "-days", "365", "-subj", &subject];
        args.extend(["-key", &key, "-out", &cert]);
        args.extend(Some(hash).filter(|hash| !hash.is_empty()));
        self.openssl(&args);
    }

    /// Makes a self-signed certificate that is not a CA, with one extension.
    pub fn self_signed(&self, name: &str, key: &str, extension_text: &str) -> CertAndKey {
        let key = self.generate_key(name, key);
        let cert = self.path(name, "crt");
        let subject = format!("/CN={name}");

        let mut args = vec!["req", "-new", "-x509", "-days", "365", "-subj", &subject];
        args.extend(["-key", &key, "-out", &cert, "-addext", extension_text]);
        args.extend(["-addext", "basicConstraints=critical,CA:FALSE"]);
        self.openssl(&args);
        CertAndKey { cert, key }
    }

    /// Makes a certificate signed by the CA `issuer`. `extension_text` has one extension per line.
    pub fn issue(
        &self,
        name: &str,
        key: &str,
        issuer: &str,
        hash: &str,
        extension_text: &str,
    ) -> CertAndKey {
        let extensions = self.path(name, "ext");
        fs::write(&extensions, extension_text).expect("a file is written");
        self.sign(name, key, issuer, &[hash, "-extfile", &extensions])
    }

    /// Makes a certificate without extensions, and so without SANs or key usages. openssl up to 3.1
    /// gives it version 1.
    pub fn issue_plain(&self, name: &str, key: &str, issuer: &str) -> CertAndKey {
        self.sign(name, key, issuer, &["-sha256"])
    }

    fn sign(&self, name: &str, key: &str, issuer: &str, options: &[&str]) -> CertAndKey {
        let key = self.generate_key(name, key);
        let cert = self.path(name, "crt");
        let request = self.path(name, "csr");
        let subject = format!("/CN={name}");
        self.openssl(&["req", "-new", "-key", &key, "-subj", &subject, "-out", &request]);

        let issuer_cert = self.path(issuer, "crt");
        let issuer_key = self.path(issuer, "key");
        let mut args = vec!["x509", "-req", "-days", "365", "-in", &request, "-out", &cert];
        args.extend(["-CA", &issuer_cert, "-CAkey", &issuer_key, "-CAcreateserial"]);
        args.extend(options.iter().filter(|option| !option.is_empty()));
        self.openssl(&args);
        CertAndKey { cert, key }
    }
}

fn write(dir: &Path, name: &str, bytes: &[u8]) -> String {
    let path = dir.join(name);
    fs::write(&path, bytes).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    path.to_str().expect("a path in UTF-8").to_owned()
}
