//! The certificate authority of a simulated cluster, and the certificate that all of its machines
//! share.
//!
//! The files are real, and the server reads them as usual. Keys are not derived from the seed, so
//! the TLS bytes differ between runs. Their length does not, since Ed25519 signatures have a fixed
//! size, and only the length enters the trace.

use std::fs;
use std::path::{Path, PathBuf};

use norn_net::trust::KeyPairPaths;
use norn_server::connections::tls::{Options, PeerTlsConnector};
use norn_server::platform::runtime::net::address;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ED25519,
};

pub(crate) struct Certificates {
    folder: PathBuf,
    issuer: CertifiedIssuer<'static, KeyPair>,
    machines: usize,
    user: &'static str,
    issued: u64,
}

impl Certificates {
    /// `folder`: where the files go. `machines`: the certificate covers the addresses of this many.
    /// `user`: its common name, or empty for none.
    pub(crate) fn new(folder: &Path, machines: usize, user: &'static str) -> Certificates {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "simulation");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.serial_number = Some(1_u64.into());
        let issuer = CertifiedIssuer::self_signed(params, key()).expect("an authority");

        let folder = folder.to_owned();
        let mut certificates = Certificates { folder, issuer, machines, user, issued: 1 };
        certificates.write("ca.crt", &certificates.issuer.pem());
        certificates.renew_certificate();
        certificates
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    fn path_string(&self, name: &str) -> String {
        self.path(name).to_string_lossy().into_owned()
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("a certificate's file");
    }

    /// Writes a new certificate and its key where the old ones were.
    fn renew_certificate(&mut self) {
        let (cert, key) = self.issue();
        self.write("node.crt", &cert);
        self.write("node.key", &key);
    }

    /// A new certificate and its key, as text.
    pub(crate) fn issue(&mut self) -> (String, String) {
        self.issued += 1;

        let hosts = (0..self.machines).map(|host| address(host).to_string());
        let mut params = CertificateParams::new(hosts.collect::<Vec<_>>()).expect("addresses");
        params.distinguished_name = DistinguishedName::new();
        if !self.user.is_empty() {
            params.distinguished_name.push(DnType::CommonName, self.user);
        }
        // All serial numbers have the same length.
        params.serial_number = Some((0x0100_0000 + self.issued).into());

        let key = key();
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        (certificate.pem(), key.serialize_pem())
    }

    /// Flags of `nornd` for clients and for members.
    pub(crate) fn flags(&self) -> Vec<String> {
        let [ca, cert, key] = ["ca.crt", "node.crt", "node.key"].map(|name| self.path_string(name));

        let mut flags = Vec::new();
        for prefix in ["", "peer-"] {
            flags.push(format!("--{prefix}cert-file={cert}"));
            flags.push(format!("--{prefix}key-file={key}"));
            flags.push(format!("--{prefix}trusted-ca-file={ca}"));
            flags.push(format!("--{prefix}client-cert-auth"));
        }
        flags
    }

    /// Flags of `nornd grpc-proxy`, towards members and towards clients.
    pub(crate) fn proxy_flags(&self) -> Vec<String> {
        let [ca, cert, key] = ["ca.crt", "node.crt", "node.key"].map(|name| self.path_string(name));
        vec![
            format!("--cacert={ca}"),
            format!("--cert={cert}"),
            format!("--key={key}"),
            format!("--trusted-ca-file={ca}"),
            format!("--cert-file={cert}"),
            format!("--key-file={key}"),
        ]
    }

    /// The TLS configuration for clients.
    pub(crate) fn client_tls(&self) -> PeerTlsConnector {
        let options = Options {
            own: KeyPairPaths {
                cert: self.path_string("node.crt"),
                key: self.path_string("node.key"),
            },
            trusted_ca_file: self.path_string("ca.crt"),
            speaks_http2: true,
            ..Options::default()
        };
        PeerTlsConnector::from_options(&options).expect("certificates that were just written")
    }
}

fn key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ED25519).expect("a key")
}
