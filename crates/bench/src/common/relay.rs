//! Runs a minimal HTTP relay, to measure the cost of any hop between a client and a node.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::thread;

use sluice_tests::{Error, TestNode};

/// The initial size of the buffer. A response with 1 MiB of records fits into it.
const BUFFER_BYTES: usize = 4 << 20;

/// Receives each complete request and sends it to a node, then does the same with the response. A
/// node does this too when it forwards a request, but it does more. The relay runs until the
/// process ends.
#[derive(Debug)]
pub(crate) struct Relay {
    address: SocketAddr,
}

impl Relay {
    /// Starts a relay for this node. The node must not change its address.
    ///
    /// # Errors
    /// If the relay cannot listen on a port.
    pub(crate) fn start(node: &TestNode) -> Result<Self, Error> {
        let node = node.url().trim_start_matches("http://").to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").map_err(Error::io("listen for a relay"))?;
        let address = listener.local_addr().map_err(Error::io("look up a port"))?;
        thread::spawn(move || {
            while let Ok((client, _)) = listener.accept() {
                // If the connection breaks, the client reports the error.
                let node = node.clone();
                thread::spawn(move || forward_requests(client, &node));
            }
        });
        Ok(Self { address })
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

fn forward_requests(mut client: TcpStream, node: &str) -> io::Result<()> {
    let mut node = TcpStream::connect(node)?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let request = read_message(&mut client, &mut buffer)?;
        node.write_all(&buffer[..request])?;
        let response = read_message(&mut node, &mut buffer)?;
        client.write_all(&buffer[..response])?;
    }
}

/// Reads one complete HTTP/1.1 message and returns its length.
fn read_message(from: &mut TcpStream, buffer: &mut Vec<u8>) -> io::Result<usize> {
    let mut length = 0;
    let mut total = None;
    while total.is_none_or(|whole| length < whole) {
        if length == buffer.len() {
            buffer.resize(2 * length, 0);
        }
        match from.read(&mut buffer[length..])? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => length += read,
        }
        total = total.or_else(|| Some(find_body(&buffer[..length])?.end));
    }
    Ok(length)
}

/// Returns where the body of an HTTP message is, even if it has not arrived yet. `None` if the head
/// is incomplete.
pub(super) fn find_body(message: &[u8]) -> Option<Range<usize>> {
    const END: &[u8] = b"\r\n\r\n";
    let head = message.windows(END.len()).position(|bytes| bytes == END)?;
    let text = String::from_utf8_lossy(&message[..head]).to_ascii_lowercase();
    let length = text
        .lines()
        .find_map(|line| line.strip_prefix("content-length:"));
    let length: usize = length.map_or(Some(0), |length| length.trim().parse().ok())?;
    let start = head + END.len();
    Some(start..start + length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_length_of_a_message_is_in_its_head() {
        assert_eq!(find_body(b"GET / HTTP/1.1\r\n"), None);
        assert_eq!(find_body(b"GET / HTTP/1.1\r\n\r\n"), Some(18..18));
        let response = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab";
        let start = response.len() - 2;
        assert_eq!(find_body(response), Some(start..response.len() + 3));
    }
}
