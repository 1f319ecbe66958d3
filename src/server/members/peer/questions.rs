//! Requests to members of this cluster outside raft: leases, hashes, versions.
//!
//! An address may belong to a member of another cluster, which had it before or gets it next. So
//! each request names this cluster, and an answer from another cluster counts as none.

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

    /// Sends a POST that the caller repeats if it fails. Its connection is kept for the next one.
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

    /// Sends a POST in the name of the client with this token.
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

    /// Completes a request with the id of this cluster.
    fn named(&self, mut request: Builder, body: Bytes) -> http::Result<http::Request<Full<Bytes>>> {
        request = request.header(dialer::CLUSTER_ID, format!("{:x}", self.cluster_id()));
        request.body(Full::new(body))
    }

    fn of_this_cluster(
        &self,
        url: &str,
        (status, body, other): (u16, Bytes, u64),
    ) -> Result<(u16, Bytes), Failure> {
        // 0: the answer names no cluster. etcd names it only in some answers.
        if other != 0 && other != self.cluster_id() {
            return Err(format!("{url} belongs to another cluster ({other:x})").into());
        }
        Ok((status, body))
    }
}
