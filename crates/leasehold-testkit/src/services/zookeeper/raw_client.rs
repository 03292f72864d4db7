//! A minimal client for ZooKeeper's wire protocol (`zookeeper.jute`), for administrative requests.
//! Independent of the client crate that a backend uses.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const CREATE: i32 = 1;
const DELETE: i32 = 2;
const GET_CHILDREN: i32 = 8;
const CLOSE_SESSION: i32 = -11;

/// The error codes for a node that is missing, already exists, or has children.
const NO_NODE: i32 = -101;
const NODE_EXISTS: i32 = -110;
const NOT_EMPTY: i32 = -111;

const PASSWORD_BYTES: usize = 16;
const ALL_PERMISSIONS: i32 = 31;

/// A connection with a session.
pub(super) struct RawClient {
    stream: TcpStream,
    last_xid: i32,
}

/// The body of a reply, or the server's error code.
type Reply = Result<Vec<u8>, i32>;

impl RawClient {
    /// Connects with a new session.
    pub(super) async fn connect(endpoint: &str) -> io::Result<Self> {
        let mut stream = TcpStream::connect(endpoint).await?;
        stream.write_all(&framed(&connect_request(0, [0; PASSWORD_BYTES]))).await?;
        receive(&mut stream).await?;
        Ok(Self { stream, last_xid: 0 })
    }

    async fn request(&mut self, operation: i32, body: &[u8]) -> io::Result<Reply> {
        self.last_xid += 1;
        let mut request = [self.last_xid.to_be_bytes(), operation.to_be_bytes()].concat();
        request.extend(body);
        self.stream.write_all(&framed(&request)).await?;
        let reply = receive(&mut self.stream).await?;
        let code =
            reply.get(12..16).and_then(|code| code.try_into().ok()).ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(match i32::from_be_bytes(code) {
            0 => Ok(reply[16..].to_vec()),
            code => Err(code),
        })
    }

    /// Creates a persistent node without access restrictions, unless the node exists.
    pub(super) async fn create(&mut self, path: &str, data: &[u8]) -> io::Result<()> {
        let mut body = Vec::new();
        append(&mut body, path.as_bytes());
        append(&mut body, data);
        body.extend(1_i32.to_be_bytes());
        body.extend(ALL_PERMISSIONS.to_be_bytes());
        append(&mut body, b"world");
        append(&mut body, b"anyone");
        body.extend(0_i32.to_be_bytes());
        match self.request(CREATE, &body).await? {
            Ok(_) | Err(NODE_EXISTS) => Ok(()),
            Err(code) => Err(io::Error::other(format!("creating {path}: error {code}"))),
        }
    }

    /// Deletes a node if it exists. Fails with `DirectoryNotEmpty` if the node has children.
    pub(super) async fn delete(&mut self, path: &str) -> io::Result<()> {
        let mut body = Vec::new();
        append(&mut body, path.as_bytes());
        body.extend((-1_i32).to_be_bytes()); // any version
        match self.request(DELETE, &body).await? {
            Ok(_) | Err(NO_NODE) => Ok(()),
            Err(NOT_EMPTY) => Err(io::Error::new(io::ErrorKind::DirectoryNotEmpty, path)),
            Err(code) => Err(io::Error::other(format!("deleting {path}: error {code}"))),
        }
    }

    /// Returns the names of a node's children. The list is empty if the node does not exist.
    pub(super) async fn children(&mut self, path: &str) -> io::Result<Vec<String>> {
        let mut body = Vec::new();
        append(&mut body, path.as_bytes());
        body.push(0); // no watch
        let list = match self.request(GET_CHILDREN, &body).await? {
            Ok(list) => list,
            Err(NO_NODE) => return Ok(Vec::new()),
            Err(code) => return Err(io::Error::other(format!("listing {path}: error {code}"))),
        };
        let mut names = Vec::new();
        let mut rest = list.get(4..).ok_or(io::ErrorKind::UnexpectedEof)?;
        while let Some((length, more)) = rest.split_first_chunk() {
            let length = usize::try_from(i32::from_be_bytes(*length)).map_err(io::Error::other)?;
            let (name, more) = more.split_at_checked(length).ok_or(io::ErrorKind::UnexpectedEof)?;
            names.push(String::from_utf8_lossy(name).into_owned());
            rest = more;
        }
        Ok(names)
    }
}

/// Ends another client's session, which also deletes its ephemeral nodes.
///
/// A standalone server derives the password from the session id alone
/// (`ZooKeeperServer.generatePasswd`), so that the password survives a restart. This function
/// derives the same password.
pub(super) async fn end_session(endpoint: &str, session: i64) -> io::Result<()> {
    // The displaced owner reconnects immediately, and may displace this connection before the
    // session is closed.
    while !try_to_end_session(endpoint, session).await? {}
    Ok(())
}

/// Returns `true` if the session has certainly ended.
async fn try_to_end_session(endpoint: &str, session: i64) -> io::Result<bool> {
    let mut stream = TcpStream::connect(endpoint).await?;
    let close = [1_i32.to_be_bytes(), CLOSE_SESSION.to_be_bytes()].concat();
    let requests = [framed(&connect_request(session, password(session))), framed(&close)].concat();
    let answers = async {
        stream.write_all(&requests).await?;
        let connected = receive(&mut stream).await?;
        // The server has no such session.
        if connected.get(8..16).is_some_and(|granted| granted == [0; 8]) {
            return Ok(true);
        }
        let closed = receive(&mut stream).await?;
        Ok(closed.get(12..16).is_some_and(|code| code == [0; 4]))
    };
    match answers.await {
        Err(error) if is_disconnect(&error) => Ok(false),
        answer => answer,
    }
}

fn is_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

fn connect_request(session: i64, password: [u8; PASSWORD_BYTES]) -> Vec<u8> {
    let mut request = Vec::new();
    request.extend(0_i32.to_be_bytes()); // the protocol's version
    request.extend(0_i64.to_be_bytes()); // the last zxid that was seen
    request.extend(10_000_i32.to_be_bytes()); // the timeout in ms
    request.extend(session.to_be_bytes());
    append(&mut request, &password);
    request.push(0); // not read-only
    request
}

fn append(request: &mut Vec<u8>, bytes: &[u8]) {
    let length =
        i32::try_from(bytes.len()).unwrap_or_else(|_| panic!("{} bytes in a test's request", bytes.len()));
    request.extend(length.to_be_bytes());
    request.extend(bytes);
}

fn framed(request: &[u8]) -> Vec<u8> {
    let mut framed = Vec::new();
    append(&mut framed, request);
    framed
}

async fn receive(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = usize::try_from(stream.read_i32().await?).map_err(io::Error::other)?;
    let mut answer = vec![0; length];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

/// Returns the first 16 bytes of `new java.util.Random(session ^ 0xB3415C00L)`. Java specifies the
/// algorithm.
fn password(session: i64) -> [u8; PASSWORD_BYTES] {
    const MULTIPLIER: u64 = 0x5_DEEC_E66D;
    const MASK: u64 = (1 << 48) - 1;
    let mut seed = (session.cast_unsigned() ^ 0xB341_5C00 ^ MULTIPLIER) & MASK;
    let mut password = [0; PASSWORD_BYTES];
    for chunk in password.chunks_mut(4) {
        seed = (seed.wrapping_mul(MULTIPLIER) + 0xB) & MASK;
        // The upper 32 of the 48 bits, lowest byte first.
        for (byte, shift) in chunk.iter_mut().zip([16, 24, 32, 40]) {
            *byte = (seed >> shift) as u8;
        }
    }
    password
}
