//! TLS options from the flags.

use norn_net::trust::KeyPairPaths;

use super::flags::FlagValues;
use crate::connections::tls::{Options, OptionsError, TlsVersions};

impl Options {
    /// # Errors
    /// The client TLS flags conflict or are incomplete.
    pub(crate) fn for_clients(values: &FlagValues) -> Result<Options, OptionsError> {
        Options {
            own: pair(values, "cert-file", "key-file"),
            dialling: pair(values, "client-cert-file", "client-key-file"),
            trusted_ca_file: values.text("trusted-ca-file").to_owned(),
            client_cert_auth: values.bool("client-cert-auth"),
            crl_file: values.text("client-crl-file").to_owned(),
            allowed_cns: values.list("client-cert-allowed-cn"),
            allowed_hostnames: values.list("client-cert-allowed-hostname"),
            is_auto: values.bool("auto-tls"),
            ..Options::default()
        }
        .with_shared_flags(values)
    }

    /// # Errors
    /// The peer TLS flags conflict or are incomplete.
    pub(crate) fn for_peers(values: &FlagValues) -> Result<Options, OptionsError> {
        Options {
            own: pair(values, "peer-cert-file", "peer-key-file"),
            dialling: pair(values, "peer-client-cert-file", "peer-client-key-file"),
            trusted_ca_file: values.text("peer-trusted-ca-file").to_owned(),
            client_cert_auth: values.bool("peer-client-cert-auth"),
            crl_file: values.text("peer-crl-file").to_owned(),
            allowed_cns: values.list("peer-cert-allowed-cn"),
            allowed_hostnames: values.list("peer-cert-allowed-hostname"),
            skip_client_san_verification: values.bool("peer-skip-client-san-verification"),
            is_auto: values.bool("peer-auto-tls"),
            ..Options::default()
        }
        .with_shared_flags(values)
    }

    fn with_shared_flags(mut self, values: &FlagValues) -> Result<Options, OptionsError> {
        if !self.allowed_cns.is_empty() && !self.allowed_hostnames.is_empty() {
            return Err(OptionsError::ConflictingNames {
                common_names: self.allowed_cns,
                hostnames: self.allowed_hostnames,
            });
        }

        // In a file, 0 stands for the default.
        self.auto_years = values.uint("self-signed-cert-validity").max(values.is_file.into());
        if self.is_auto && self.own.is_empty() && self.auto_years == 0 {
            return Err(OptionsError::ZeroValidity);
        }

        let min = values.text("tls-min-version");
        let max = values.text("tls-max-version");
        self.versions = TlsVersions::read(min, max)?;
        self.suites = values.list("cipher-suites");
        self.validate_suites()?;
        Ok(self)
    }
}

fn pair(values: &FlagValues, cert: &str, key: &str) -> KeyPairPaths {
    KeyPairPaths { cert: values.text(cert).to_owned(), key: values.text(key).to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(flags: &[&str]) -> Result<Options, OptionsError> {
        let args: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        Options::for_peers(&crate::config::flags::parse(&args, []).unwrap())
    }

    #[test]
    fn invalid_tls_flags_have_etcd_errors() {
        for (flags, text) in [
            (
                &["--tls-min-version=x"][..],
                "unexpected TLS version \"x\" (must be one of: TLS1.2, TLS1.3)",
            ),
            (
                &["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
                "min version (TLS1.3) is greater than max version (TLS1.2)",
            ),
            (&["--cipher-suites=foo"], "unexpected TLS cipher suite \"foo\""),
            (
                &["--tls-min-version=TLS1.3", "--cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA"],
                "cipher suites cannot be configured when only TLS1.3 is enabled",
            ),
            (
                &["--peer-cert-allowed-cn=a,b", "--peer-cert-allowed-hostname=c"],
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\" \"b\"], hostnames=[\"c\"])",
            ),
        ] {
            assert_eq!(options(flags).unwrap_err().to_string(), text);
        }
    }
}
