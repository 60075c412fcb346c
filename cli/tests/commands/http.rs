//! Requests to the HTTP port of a broker.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

/// Sends a request, and returns the status and the whole response.
pub(crate) fn ask(address: &str, request: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    let length = body.len();
    write!(stream, "{request}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    (answer.split(' ').nth(1).unwrap().parse().unwrap(), answer)
}

/// Requests a page with the `Host` header set to `host`. Returns the status and the body.
pub(crate) fn get(address: &str, path: &str, host: &str) -> (u16, String) {
    let (status, answer) = ask(address, &format!("GET {path} HTTP/1.1\r\nhost: {host}"), "");
    (status, answer.split_once("\r\n\r\n").unwrap().1.to_owned())
}

/// Posts a form with the `Origin` header set to `http://{origin}`.
pub(crate) fn post(address: &str, path: &str, origin: &str, fields: &str) -> (u16, String) {
    ask(address, &format!("POST {path} HTTP/1.1\r\nhost: {address}\r\norigin: http://{origin}"), fields)
}

/// Returns the text of a page without its markup.
pub(crate) fn text(page: &str) -> String {
    page.split('<').filter_map(|part| part.split_once('>')).map(|(_, text)| text).collect()
}
