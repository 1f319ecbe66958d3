//! Requests to other members outside raft: leases, hashes and versions.
//!
//! An address may have been, or may later be, used by a member of another cluster. Every request
//! therefore carries the cluster ID, and a response from another cluster is treated as a failure.

use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Builder;
use http_body_util::Full;

use super::Transport;
use super::keys::SIGNATURE_HEADER;
use crate::connections::dialer::{self, DialError};
use crate::connections::nonces::{NONCE_HEADER, Nonce};
use crate::platform::runtime::time;

impl Transport {
    pub(crate) async fn get(&self, url: &str, path: &str) -> Result<(u16, Bytes), DialError> {
        self.send_request(url, dialer::request("GET", url, path), Bytes::new()).await
    }

    /// Sends a GET that the caller retries on failure. The connection is pooled.
    pub(super) async fn get_pooled(
        &self,
        url: &str,
        path: &str,
    ) -> Result<(u16, Bytes), DialError> {
        let request = self.with_cluster_id(dialer::request("GET", url, path), Bytes::new())?;

        let response = self.pool.exchange(&self.dialer, url, request).await?;
        self.check_cluster_id(url, response)
    }

    /// Sends a GET with a body, for which the peer may need as long as `timeout`.
    pub(crate) async fn get_with_body(
        &self,
        url: &str,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<(u16, Bytes), DialError> {
        let (request, _nonce) = self.with_nonce(url, dialer::request("GET", url, path));
        let request = self.with_cluster_id(request, body)?;

        let exchange =
            async { dialer::exchange_on(&mut self.dialer.connect(url).await?, request).await };
        let response = time::timeout(timeout, exchange).await??;
        self.check_cluster_id(url, response)
    }

    /// Sends a POST that the caller retries on failure. The connection is pooled.
    pub(crate) async fn post_pooled(
        &self,
        url: &str,
        path: &str,
        content_type: &str,
        body: Bytes,
    ) -> Result<(u16, Bytes), DialError> {
        let request = dialer::request("POST", url, path).header(CONTENT_TYPE, content_type);
        let (request, _nonce) = self.with_nonce(url, request);
        let request = self.with_cluster_id(request, body)?;

        let response = self.pool.exchange(&self.dialer, url, request).await?;
        self.check_cluster_id(url, response)
    }

    /// Sends a POST on a new connection.
    pub(crate) async fn post_once(
        &self,
        url: &str,
        path: &str,
        body: Bytes,
    ) -> Result<(u16, Bytes), DialError> {
        self.send_request(url, dialer::request("POST", url, path), body).await
    }

    /// Sends a POST on behalf of the client with this auth token.
    pub(crate) async fn post_with_token(
        &self,
        url: &str,
        path: &str,
        token: Option<&str>,
    ) -> Result<(u16, Bytes), DialError> {
        let mut request = dialer::request("POST", url, path);
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, token);
        }
        self.send_request(url, request, Bytes::new()).await
    }

    async fn send_request(
        &self,
        url: &str,
        request: Builder,
        body: Bytes,
    ) -> Result<(u16, Bytes), DialError> {
        let request = self.with_cluster_id(request, body)?;

        let response = self.dialer.exchange(url, request).await?;
        self.check_cluster_id(url, response)
    }

    /// Names this member as the sender of a request for data. It confirms that until the nonce is
    /// dropped.
    fn with_nonce(&self, url: &str, request: Builder) -> (Builder, Nonce) {
        let nonce = self.dialer.nonces.issue();
        let request = request
            .header("X-Server-From", format!("{:x}", self.id()))
            .header(NONCE_HEADER, &nonce.text)
            .header(SIGNATURE_HEADER, self.keys.signature_for(url));

        (request, nonce)
    }

    /// Builds the request with the cluster ID header.
    fn with_cluster_id(
        &self,
        mut request: Builder,
        body: Bytes,
    ) -> http::Result<http::Request<Full<Bytes>>> {
        request = request.header(dialer::CLUSTER_ID, format!("{:x}", self.cluster_id()));
        request.body(Full::new(body))
    }

    fn check_cluster_id(
        &self,
        url: &str,
        response: (u16, Bytes, u64),
    ) -> Result<(u16, Bytes), DialError> {
        let (status, body, other) = response;

        // 0 means that the response has no cluster ID. etcd includes it only in some responses.
        if other != 0 && other != self.cluster_id() {
            return Err(format!("{url} belongs to another cluster ({other:x})").into());
        }
        Ok((status, body))
    }
}
