//! A sharding memcached client. It sends `set` and `get` in the text protocol to the server that
//! libmemcached would choose.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use althing_ring::formats::{Continuum, ContinuumError, Format, Server};

/// Maximum size of a value in a response, in bytes.
const VALUE_BYTES_MAX: usize = 1 << 20;

/// A client for several servers. Connects to each server on first use.
pub(crate) struct Client {
    continuum: Continuum,
    connections: BTreeMap<usize, BufReader<TcpStream>>,
}

impl Client {
    pub(crate) fn new(addresses: &[String]) -> Result<Self, ContinuumError> {
        let servers = addresses.iter().map(Server::new).collect();
        let continuum = Continuum::new(Format::LibmemcachedWeighted, servers)?;
        Ok(Self { continuum, connections: BTreeMap::new() })
    }

    /// Returns the address of the server that owns `key`.
    pub(crate) fn owner(&self, key: &str) -> &str {
        self.continuum.owner(key.as_bytes()).expect("every key has an owner").address()
    }

    pub(crate) fn set(&mut self, key: &str, value: &[u8]) -> io::Result<()> {
        let mut request = format!("set {key} 0 0 {}\r\n", value.len()).into_bytes();
        request.extend_from_slice(value);
        request.extend_from_slice(b"\r\n");
        self.send(key, &request, |connection| match &*line(connection)? {
            "STORED" => Ok(()),
            other => Err(io::Error::other(format!("not stored: {other}"))),
        })
    }

    /// Returns the value of `key`, or `None` on a cache miss.
    pub(crate) fn get(&mut self, key: &str) -> io::Result<Option<Vec<u8>>> {
        self.send(key, format!("get {key}\r\n").as_bytes(), |connection| {
            let head = line(connection)?;
            if head == "END" {
                return Ok(None);
            }
            let length = head.rsplit(' ').next().and_then(|length| length.parse().ok());
            let length = length.filter(|length| *length <= VALUE_BYTES_MAX);
            let Some(length) = length.filter(|_| head.starts_with("VALUE ")) else {
                return Err(io::Error::other(format!("expected VALUE, got: {head}")));
            };
            let mut value = vec![0; length + 2];
            connection.read_exact(&mut value)?;
            value.truncate(length);
            match &*line(connection)? {
                "END" => Ok(Some(value)),
                other => Err(io::Error::other(format!("expected END, got: {other}"))),
            }
        })
    }

    /// Sends a request to the owner of `key` and parses the response. An error closes the
    /// connection, because unread bytes may remain on it.
    fn send<T>(
        &mut self,
        key: &str,
        request: &[u8],
        response: impl Fn(&mut BufReader<TcpStream>) -> io::Result<T>,
    ) -> io::Result<T> {
        let position = self.continuum.owner_position(key.as_bytes());
        let position = position.expect("every key has an owner");
        let mut connection = match self.connections.remove(&position) {
            Some(connection) => connection,
            None => connect(self.continuum.servers()[position].address())?,
        };
        connection.get_mut().write_all(request)?;
        let response = response(&mut connection)?;
        self.connections.insert(position, connection);
        Ok(response)
    }
}

fn connect(address: &str) -> io::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    Ok(BufReader::new(stream))
}

/// Reads one response line and strips its CRLF.
fn line(connection: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut line = String::new();
    connection.by_ref().take(1_024).read_line(&mut line)?;
    match line.strip_suffix("\r\n") {
        Some(line) => Ok(line.to_owned()),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}
