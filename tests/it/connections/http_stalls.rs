//! HTTP clients that do not read their responses.

use std::io::{ErrorKind, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use norn_tests::port::Port;
use norn_tests::{Server, ServerSetup};

#[test]
fn monitor_that_never_reads_is_disconnected() {
    let port = Port::reserve().unwrap();
    let _server = Server::start_with(
        ServerSetup::single_member().flag(format!("--listen-metrics-urls={}", port.url())),
    );
    let mut stream = TcpStream::connect(port.address()).unwrap();
    stream.set_write_timeout(Some(Duration::from_secs(40))).unwrap();
    // The responses fill the socket buffers. Then the server reads no more, and the requests block.
    let requests = b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n".repeat(100);
    let error = std::iter::repeat_with(|| stream.write_all(&requests)).find_map(Result::err);
    let kind = error.unwrap().kind();
    assert!(matches!(kind, ErrorKind::ConnectionReset | ErrorKind::BrokenPipe), "{kind}");
}
