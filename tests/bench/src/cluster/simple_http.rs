//! A minimal HTTP/1.1 client with one connection per request. It is used to start and monitor
//! servers, never for measured requests.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// The timeout for connecting, for a write and for each read.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a request and returns the status and body.
pub fn http_request(
    server: &SocketAddr,
    method: &str,
    path: &str,
    body: &str,
) -> Result<(u16, String), String> {
    let describe = |error: std::io::Error| format!("{method} {server}{path}: {error}");
    let mut stream = TcpStream::connect_timeout(server, TIMEOUT).map_err(describe)?;
    stream.set_read_timeout(Some(TIMEOUT)).map_err(describe)?;
    stream.set_write_timeout(Some(TIMEOUT)).map_err(describe)?;
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: {server}\r\nconnection: close\r\ncontent-type: application/json\r\n\
         content-length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all((head + body).as_bytes()).map_err(describe)?;
    let mut response = Vec::new();
    // No response to these requests exceeds a megabyte.
    stream.take(1 << 20).read_to_end(&mut response).map_err(describe)?;
    let text = String::from_utf8_lossy(&response);
    let status = text.split(' ').nth(1).and_then(|word| word.parse().ok());
    let status = status.ok_or_else(|| format!("{method} {server}{path}: no HTTP answer"))?;
    let body = text.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    Ok((status, body.to_string()))
}

/// Returns the value of a JSON field at any depth: a string without its quotes, or a number.
pub fn json_field(json: &str, name: &str) -> Option<String> {
    let after = json.split_once(&format!("\"{name}\""))?.1.trim_start().strip_prefix(':')?;
    let after = after.trim_start();
    let value = match after.strip_prefix('"') {
        Some(text) => text.split('"').next()?,
        None => after.split(|c: char| !c.is_ascii_alphanumeric()).next()?,
    };
    Some(value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn json_field_is_found_at_any_depth() {
        let json = r#"{"header":{"member_id":"12"}, "leader" : "34","up": 3}"#;
        let found = |name| json_field(json, name);
        assert_eq!(found("member_id").as_deref(), Some("12"));
        assert_eq!((found("leader").as_deref(), found("up").as_deref()), (Some("34"), Some("3")));
        assert_eq!(found("term"), None);
    }

    #[test]
    fn http_request_returns_status_and_body() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut head = [0; 1_024];
            let length = stream.read(&mut head).unwrap();
            stream.write_all(b"HTTP/1.1 409 Conflict\r\ncontent-length: 4\r\n\r\nbusy").unwrap();
            String::from_utf8_lossy(&head[..length]).into_owned()
        });
        let response = http_request(&address, "POST", "/x", "{}").unwrap();
        assert_eq!(response, (409, "busy".to_string()));
        assert!(server.join().unwrap().starts_with("POST /x HTTP/1.1\r\n"));
    }
}
