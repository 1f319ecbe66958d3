//! A client of kube-apiserver: JSON over HTTPS, as the administrator.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// Timeout of a call. Writes wait this long for a store without a leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) const MERGE_PATCH: &str = "application/merge-patch+json";
const JSON: &str = "application/json";

/// The apiserver's address, and the administrator's certificate.
pub(crate) struct ApiserverAccess {
    address: String,
    tls: TlsConnector,
}

pub(crate) struct ApiResponse {
    pub status: u16,
    pub body: Value,
}

impl ApiResponse {
    pub(crate) fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    pub(crate) fn message(&self) -> &str {
        self.body["message"].as_str().unwrap_or_default()
    }
}

impl ApiserverAccess {
    /// Reads a kubeconfig written by kubeadm, such as `super-admin.conf`.
    pub(crate) fn from_kubeconfig(
        kubeconfig: &Path,
        address: String,
    ) -> Result<Arc<ApiserverAccess>, String> {
        let text = std::fs::read_to_string(kubeconfig).map_err(|error| error.to_string())?;
        let file = |key: &str| -> Result<Vec<u8>, String> {
            let line = text.lines().find_map(|line| line.trim().strip_prefix(key));
            let data = line.ok_or_else(|| format!("{kubeconfig:?} has no {key}"))?;
            BASE64_STANDARD.decode(data.trim()).map_err(|error| format!("{key} {error}"))
        };

        let mut roots = rustls::RootCertStore::empty();
        let authority = CertificateDer::from_pem_slice(&file("certificate-authority-data:")?);
        let authority = authority.map_err(|error| error.to_string())?;
        roots.add(authority).map_err(|error| error.to_string())?;

        let certificate = CertificateDer::from_pem_slice(&file("client-certificate-data:")?);
        let key = PrivateKeyDer::from_pem_slice(&file("client-key-data:")?);
        let certificate = certificate.map_err(|error| error.to_string())?;
        let key = key.map_err(|error| error.to_string())?;

        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let config = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key)
            .map_err(|error| error.to_string())?;

        Ok(Arc::new(ApiserverAccess { address, tls: TlsConnector::from(Arc::new(config)) }))
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>, String> {
        let stream = TcpStream::connect(&self.address).await.map_err(|error| error.to_string())?;

        let host = self.address.rsplit_once(':').map_or("", |(host, _)| host).to_owned();
        let name = ServerName::try_from(host).map_err(|error| error.to_string())?;
        let stream = self.tls.connect(name, stream).await.map_err(|error| error.to_string())?;

        let (sender, connection) =
            http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
        tokio::spawn(connection);
        Ok(sender)
    }
}

/// A connection to the apiserver. It reconnects when it breaks.
pub(crate) struct ApiClient {
    access: Arc<ApiserverAccess>,
    sender: Option<SendRequest<Full<Bytes>>>,
}

impl ApiClient {
    pub(crate) fn new(access: &Arc<ApiserverAccess>) -> ApiClient {
        ApiClient { access: Arc::clone(access), sender: None }
    }

    pub(crate) async fn get(&mut self, path: &str) -> Result<ApiResponse, String> {
        self.call(Method::GET, path, JSON, &Value::Null).await
    }

    pub(crate) async fn post(&mut self, path: &str, body: &Value) -> Result<ApiResponse, String> {
        self.call(Method::POST, path, JSON, body).await
    }

    pub(crate) async fn put(&mut self, path: &str, body: &Value) -> Result<ApiResponse, String> {
        self.call(Method::PUT, path, JSON, body).await
    }

    pub(crate) async fn patch(&mut self, path: &str, body: &Value) -> Result<ApiResponse, String> {
        self.call(Method::PATCH, path, MERGE_PATCH, body).await
    }

    pub(crate) async fn delete(&mut self, path: &str, body: &Value) -> Result<ApiResponse, String> {
        self.call(Method::DELETE, path, JSON, body).await
    }

    /// Sends a request once. After an error, a write may still have taken effect.
    async fn call(
        &mut self,
        method: Method,
        path: &str,
        content_type: &str,
        body: &Value,
    ) -> Result<ApiResponse, String> {
        let whole = async {
            let response = self.send(method, path, content_type, body).await?;
            let status = response.status().as_u16();
            let body = response.into_body().collect().await;
            let body = body.map_err(|error| error.to_string())?.to_bytes();

            // Some paths, such as /readyz, respond in plain text.
            let body = serde_json::from_slice(&body)
                .unwrap_or_else(|_| Value::from(String::from_utf8_lossy(&body).into_owned()));
            Ok(ApiResponse { status, body })
        };

        let result = timeout(CALL_TIMEOUT, whole)
            .await
            .unwrap_or_else(|_| Err(format!("no response within {CALL_TIMEOUT:?}")));
        if result.is_err() {
            self.sender = None;
        }
        result
    }

    async fn send(
        &mut self,
        method: Method,
        path: &str,
        content_type: &str,
        body: &Value,
    ) -> Result<Response<Incoming>, String> {
        if self.sender.as_ref().is_none_or(SendRequest::is_closed) {
            self.sender = Some(self.access.connect().await?);
        }

        let sender = self.sender.as_mut().expect("it was just made");
        sender.ready().await.map_err(|error| error.to_string())?;

        let text = if body.is_null() { String::new() } else { body.to_string() };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", &self.access.address)
            .header("content-type", content_type)
            .body(Full::new(Bytes::from(text)))
            .map_err(|error| error.to_string())?;
        sender.send_request(request).await.map_err(|error| error.to_string())
    }
}

/// A watch: one JSON object per line, until the apiserver ends it.
pub(crate) struct Watch {
    body: Incoming,
    text: Vec<u8>,
    /// Keeps the connection open.
    _api: ApiClient,
}

impl Watch {
    /// Opens a watch. If the apiserver rejects it, the error has the status and the message.
    pub(crate) async fn open(access: &Arc<ApiserverAccess>, path: &str) -> Result<Watch, String> {
        let mut api = ApiClient::new(access);
        let opened = timeout(CALL_TIMEOUT, api.send(Method::GET, path, JSON, &Value::Null)).await;
        let response = opened.map_err(|error| error.to_string())??;

        let status = response.status();
        let mut body = response.into_body();
        if !status.is_success() {
            let text = body.frame().await.and_then(|frame| frame.ok()?.into_data().ok());
            return Err(format!(
                "{status}: {}",
                String::from_utf8_lossy(&text.unwrap_or_default())
            ));
        }
        Ok(Watch { body, text: Vec::new(), _api: api })
    }

    /// The next event. `None`: the watch has ended.
    pub(crate) async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some(end) = self.text.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.text.drain(..=end).collect();
                return serde_json::from_slice(&line).ok();
            }

            let data = self.body.frame().await?.ok()?.into_data().ok()?;
            self.text.extend_from_slice(&data);
        }
    }
}
