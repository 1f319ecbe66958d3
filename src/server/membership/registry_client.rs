//! A gRPC client for the cluster that hosts the discovery service. Used before the local cluster
//! exists.

use std::sync::Arc;
use std::time::Duration;

use norn_client::method::Method;
use norn_client::{Client, Error, Options};
use prost::Message;

use crate::config::discovery::Registry;
use crate::connections::client_runtime::LocalClientRuntime;
use crate::connections::grpc_client::client_tls;
use crate::platform::runtime;

pub(crate) struct RegistryClient(Client);

impl RegistryClient {
    /// # Errors
    /// A TLS file cannot be used, or the user and password are refused.
    pub(crate) async fn new(registry: &Registry) -> Result<RegistryClient, Error> {
        let mut options = Options::new(registry.endpoints.as_slice())
            .runtime(Arc::new(LocalClientRuntime::new(runtime::seed())))
            .tls(client_tls(&registry.tls))
            .dial_timeout(registry.dial_timeout)
            .timeout(Some(registry.dial_timeout + registry.request_timeout));
        if let Some((name, password)) = &registry.user {
            options = options.user(name, password);
        }

        let client = options.client()?;
        client.authenticate().await?;
        Ok(RegistryClient(client))
    }

    /// Sends a request to any available endpoint.
    ///
    /// # Errors
    /// No endpoint responded, or the call failed.
    pub(crate) async fn call<Q: Message, R: Message + Default>(
        &self,
        method: &Method<Q, R>,
        request: &Q,
    ) -> Result<R, Error> {
        self.0.call(method, request).await
    }
}

/// Polling interval while waiting for other members to register.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
