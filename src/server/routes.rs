//! Who may use each route.
//!
//! The listeners find their handlers in one table, so a route without an entry cannot be served. A
//! test sends a request to every entry, and checks that the entry's credential is demanded.

mod methods;
pub(crate) mod pages;
pub(crate) mod paths;
pub(crate) mod table;

use http::Method;

pub(crate) use self::methods::GrpcMethod;
pub(crate) use self::methods::{Recipe, Route};
pub(crate) use self::table::METHODS;

/// The credential that a route needs while authentication is on. A port with a trusted CA demands a
/// certificate first, for all its routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// The response has no key, value, password or hash.
    Nothing,
    /// The request itself has a password.
    Password,
    /// Any user. Calls about other users, and changes of alarms, need the role `root`.
    User,
    /// A user with a permission for each key that the call concerns.
    Permission,
    /// A user with the role `root`.
    Root,
    /// A member that confirms the request at its registered URL. If it cannot be asked, a verified
    /// peer certificate is enough. This holds without authentication too.
    Member,
    /// As `Member`, but etcd sends this request too, and cannot confirm it.
    MemberOrEtcd,
    /// A registered URL, a verified peer certificate, or root's password.
    Admission,
    /// etcd's protocol has no credential for this request, so only peer TLS restricts it. The
    /// response has no data.
    PeerPort,
}

/// The listeners that serve a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// gRPC on the client ports, and through the proxy.
    Grpc,
    /// HTTP on the client ports.
    Client,
    Metrics,
    Peer,
    /// HTTP on the proxy.
    Proxy,
}

/// A route, as [`all`] lists it.
#[derive(Clone, Debug)]
pub struct Entry {
    pub port: Port,
    pub method: Method,
    /// A final `*` stands for any text.
    pub path: String,
    pub needs: Needs,
}

/// Lists all routes.
pub fn all() -> Vec<Entry> {
    let posted = |port, path, needs| Entry { port, method: Method::POST, path, needs };

    let methods = table::METHODS.iter().map(|known| posted(Port::Grpc, known.path(), known.needs));
    let extensions = table::EXTENSIONS
        .iter()
        .map(|(path, needs, _)| posted(Port::Grpc, (*path).to_owned(), *needs));
    let gateway = table::GATEWAY.iter().map(|(path, service, name)| {
        let mut methods = table::METHODS.iter();
        let method = methods.find(|known| (known.service, known.name) == (*service, *name));
        let needs = method.expect("the gateway calls a method of the table").needs;
        posted(Port::Client, format!("/v3{path}"), needs)
    });

    (methods.chain(extensions).chain(gateway))
        .chain(entries(Port::Client, table::STATUS))
        .chain(entries(Port::Client, table::DEBUG))
        .chain(entries(Port::Metrics, table::STATUS))
        .chain(entries(Port::Peer, table::PEER))
        .chain(entries(Port::Proxy, table::PROXY))
        .collect()
}

fn entries<P>(port: Port, routes: &[HttpRoute<P>]) -> impl Iterator<Item = Entry> {
    routes.iter().map(move |route| Entry {
        port,
        method: route.method.clone().unwrap_or(Method::GET),
        path: route.path.to_owned(),
        needs: route.needs,
    })
}

/// A gRPC method's metric labels.
#[derive(Clone, Copy, Debug)]
pub struct Labels {
    pub service: &'static str,
    pub method: &'static str,
    pub kind: &'static str,
}

/// The labels of all gRPC methods, in the order of the table.
pub fn route_labels() -> impl ExactSizeIterator<Item = Labels> {
    METHODS.iter().map(|known| Labels {
        service: known.service,
        method: known.name,
        kind: known.kind,
    })
}

pub(crate) struct HttpRoute<P> {
    /// `None` if every method is served.
    method: Option<Method>,
    path: &'static str,
    pub(crate) needs: Needs,
    pub(crate) page: P,
}

const fn get<P>(path: &'static str, needs: Needs, page: P) -> HttpRoute<P> {
    HttpRoute { method: Some(Method::GET), path, needs, page }
}

const fn post<P>(path: &'static str, needs: Needs, page: P) -> HttpRoute<P> {
    HttpRoute { method: Some(Method::POST), path, needs, page }
}

const fn any<P>(path: &'static str, needs: Needs, page: P) -> HttpRoute<P> {
    HttpRoute { method: None, path, needs, page }
}

/// Why a request has no route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Miss {
    Path,
    Method,
}

/// Finds the route of a request. Also returns the text that the route's `*` stands for.
pub(crate) fn find<'a, P>(
    routes: &'static [HttpRoute<P>],
    method: &Method,
    path: &'a str,
) -> Result<(&'static HttpRoute<P>, &'a str), Miss> {
    let mut miss = Miss::Path;

    for route in routes {
        let rest = match route.path.strip_suffix('*') {
            Some(prefix) => path.strip_prefix(prefix),
            None => (path == route.path).then_some(""),
        };
        let Some(rest) = rest else { continue };

        if route.method.as_ref().is_none_or(|served| served == method) {
            return Ok((route, rest));
        }
        miss = Miss::Method;
    }

    Err(miss)
}
