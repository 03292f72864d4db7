use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Sends an HTTP request and returns the body of the reply. Any status except 200 is an error.
///
/// Uses HTTP/1.0, so the body is not chunked and ends with the connection.
pub(super) async fn request(endpoint: &str, path: &str, body: Option<&str>) -> io::Result<String> {
    request_with_headers(endpoint, path, "", body).await
}

/// Like [`request`], with further header lines. Each line ends with CRLF.
pub(super) async fn request_with_headers(
    endpoint: &str,
    path: &str,
    headers: &str,
    body: Option<&str>,
) -> io::Result<String> {
    let method = if body.is_some() { "POST" } else { "GET" };
    let body = body.unwrap_or_default();
    let head = format!(
        "{method} {path} HTTP/1.0\r\nHost: {endpoint}\r\n{headers}Content-Length: {}\r\n\r\n",
        body.len()
    );
    let mut stream = TcpStream::connect(endpoint).await?;
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await?;
    let answer = String::from_utf8_lossy(&answer);
    let (head, body) = answer.split_once("\r\n\r\n").ok_or_else(|| io::Error::other("invalid HTTP reply"))?;
    let status = head.lines().next().unwrap_or_default();
    if status.split(' ').nth(1) == Some("200") {
        Ok(body.to_owned())
    } else {
        Err(io::Error::other(format!("{status}: {}", body.trim())))
    }
}
