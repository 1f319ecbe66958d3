//! HTTP/1.1 exchanges, each over its own connection.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

#[derive(Debug, Clone)]
pub struct HttpResponse {
    pub status: u16,
    /// Headers in the order received, with names in lower case.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl HttpResponse {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|e| panic!("{e}: not JSON: {}", self.text()))
    }
}

pub fn get(address: &str, path: &str) -> HttpResponse {
    exchange(address, "GET", path, &[])
}

pub fn post(address: &str, path: &str, body: &[u8]) -> HttpResponse {
    exchange(address, "POST", path, body)
}

pub fn exchange(address: &str, method: &str, path: &str, body: &[u8]) -> HttpResponse {
    exchange_with(address, method, path, &[], body)
}

/// Makes an exchange with additional headers.
pub fn exchange_with(
    address: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> HttpResponse {
    send(address, method, path, headers, body, READ_TIMEOUT)
        .and_then(read_response)
        .unwrap_or_else(|e| panic!("{method} {address}{path}: {e}"))
}

/// Makes an exchange. Fails if the connection fails or no byte arrives within `limit`.
pub fn try_exchange(
    address: &str,
    method: &str,
    path: &str,
    body: &[u8],
    limit: Duration,
) -> std::io::Result<HttpResponse> {
    read_response(send(address, method, path, &[], body, limit)?)
}

/// Time limit for each read.
const READ_TIMEOUT: Duration = Duration::from_secs(15);

fn send(
    address: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
    limit: Duration,
) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(limit))?;

    let mut head = format!(
        "{method} {path} HTTP/1.1\r\nConnection: close\r\nContent-Length: {}\r\n",
        body.len()
    );
    if !headers.iter().any(|(name, _)| *name == "Host") {
        head.push_str(&format!("Host: {address}\r\n"));
    }
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }

    // Send the request in one write. A server that rejects it by its headers alone has then
    // received the body too, and need not reset the connection.
    stream.write_all(&[head.as_bytes(), b"\r\n", body].concat())?;
    Ok(stream)
}

fn read_response(mut stream: impl Read) -> std::io::Result<HttpResponse> {
    let mut raw = Vec::new();
    stream.read_to_end(&mut raw)?;
    parse(&raw).ok_or_else(|| {
        std::io::Error::other(format!("not an HTTP response: {:?}", String::from_utf8_lossy(&raw)))
    })
}

/// The JSON lines of a streaming response. Like some client libraries, it parses each chunk as one.
pub struct JsonLines {
    reader: BufReader<TcpStream>,
}

impl JsonLines {
    /// Sends a POST request and returns once the server has responded with status 200.
    pub fn post(address: &str, path: &str, body: &[u8]) -> std::io::Result<JsonLines> {
        JsonLines::post_with(address, path, &[], body)?
            .map_err(|response| std::io::Error::other(format!("{response:?}")))
    }

    /// Like [`JsonLines::post`], with additional headers. A response with another status is
    /// returned whole.
    pub fn post_with(
        address: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> std::io::Result<Result<JsonLines, HttpResponse>> {
        let mut reader = BufReader::new(send(address, "POST", path, headers, body, READ_TIMEOUT)?);
        let mut head = String::new();
        while reader.read_line(&mut head)? > 2 {}
        if !head.starts_with("HTTP/1.1 200 ") {
            return read_response(head.as_bytes().chain(reader)).map(Err);
        }
        Ok(Ok(JsonLines { reader }))
    }

    /// The last chunk is empty.
    fn read_chunk(&mut self) -> std::io::Result<Vec<u8>> {
        let mut size = String::new();
        self.reader.read_line(&mut size)?;
        let size = usize::from_str_radix(size.trim(), 16).map_err(std::io::Error::other)?;

        let mut chunk = vec![0; size + 2];
        self.reader.read_exact(&mut chunk)?;
        assert_eq!(chunk.split_off(size), b"\r\n", "a chunk has another length than announced");
        Ok(chunk)
    }
}

impl Iterator for JsonLines {
    type Item = serde_json::Value;

    fn next(&mut self) -> Option<serde_json::Value> {
        loop {
            match &self.read_chunk().expect("the response continues or ends")[..] {
                b"" => return None,
                // etcd sends the end of a long line on its own.
                b"\n" => {}
                chunk => {
                    return Some(serde_json::from_slice(chunk).expect("a chunk is a response"));
                }
            }
        }
    }
}

fn parse(raw: &[u8]) -> Option<HttpResponse> {
    let head_len = raw.windows(4).position(|window| window == b"\r\n\r\n")?;
    let mut lines = std::str::from_utf8(&raw[..head_len]).ok()?.split("\r\n");
    let status = lines.next()?.split(' ').nth(1)?.parse().ok()?;
    let headers = parse_headers(lines);

    let mut body = raw[head_len + 4..].to_vec();
    if headers.iter().any(|(name, value)| name == "transfer-encoding" && value == "chunked") {
        body = dechunk(&body)?;
    }
    Some(HttpResponse { status, headers, body })
}

/// The names, in lower case, and the values of header lines.
pub(crate) fn parse_headers<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<(String, String)> {
    let fields = lines.filter_map(|line| line.split_once(':'));
    fields.map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned())).collect()
}

fn dechunk(mut raw: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let end = raw.windows(2).position(|window| window == b"\r\n")?;
        let size = std::str::from_utf8(&raw[..end]).ok()?.split(';').next()?;
        let size = usize::from_str_radix(size.trim(), 16).ok()?;
        raw = &raw[end + 2..];

        if size == 0 {
            return Some(body);
        }
        body.extend_from_slice(raw.get(..size)?);
        raw = raw.get(size + 2..)?;
    }
}
