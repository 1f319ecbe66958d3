//! Requests to other members outside raft: leases, hashes and versions.
//!
//! An address may have been, or may later be, used by a member of another cluster. Every request
//! therefore carries the cluster ID, and a response from another cluster is treated as a failure.

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Builder;
use http_body_util::Full;

use super::Transport;
use crate::connections::dialer::{self, Failure};

impl Transport {
    pub async fn get(&self, url: &str, path: &str) -> Result<(u16, Bytes), Failure> {
        self.ask(url, dialer::request("GET", url, path), Bytes::new()).await
    }

    /// Sends a GET with a body.
    pub async fn get_with(
        &self,
        url: &str,
        path: &str,
        body: Bytes,
    ) -> Result<(u16, Bytes), Failure> {
        self.ask(url, dialer::request("GET", url, path), body).await
    }

    /// Sends a POST that the caller retries on failure. The connection is pooled.
    pub async fn post_body(
        &self,
        url: &str,
        path: &str,
        content_type: &str,
        body: Bytes,
    ) -> Result<(u16, Bytes), Failure> {
        let request = dialer::request("POST", url, path).header(CONTENT_TYPE, content_type);
        let answer = self.pool.exchange(&self.dialer, url, self.named(request, body)?).await?;
        self.of_this_cluster(url, answer)
    }

    /// Sends a POST on behalf of the client with this auth token.
    pub async fn post_for(
        &self,
        url: &str,
        path: &str,
        token: Option<&str>,
    ) -> Result<(u16, Bytes), Failure> {
        let mut request = dialer::request("POST", url, path);
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, token);
        }
        self.ask(url, request, Bytes::new()).await
    }

    async fn ask(&self, url: &str, request: Builder, body: Bytes) -> Result<(u16, Bytes), Failure> {
        let answer = self.dialer.exchange(url, self.named(request, body)?).await?;
        self.of_this_cluster(url, answer)
    }

    /// Builds the request with the cluster ID header.
    fn named(&self, mut request: Builder, body: Bytes) -> http::Result<http::Request<Full<Bytes>>> {
        request = request.header(dialer::CLUSTER_ID, format!("{:x}", self.cluster_id()));
        request.body(Full::new(body))
    }

    fn of_this_cluster(
        &self,
        url: &str,
        (status, body, other): (u16, Bytes, u64),
    ) -> Result<(u16, Bytes), Failure> {
        // 0 means that the response has no cluster ID. etcd includes it only in some responses.
        if other != 0 && other != self.cluster_id() {
            return Err(format!("{url} belongs to another cluster ({other:x})").into());
        }
        Ok((status, body))
    }
}
