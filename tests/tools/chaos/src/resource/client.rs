use std::io;
use std::path::{Path, PathBuf};

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

use super::{Request, Response};

/// A connection to the resource.
#[derive(Debug)]
pub struct ResourceClient {
    socket: PathBuf,
    requests: OwnedWriteHalf,
    responses: Lines<BufReader<OwnedReadHalf>>,
}

impl ResourceClient {
    /// Connects.
    ///
    /// # Errors
    /// Fails if the socket cannot be reached.
    pub async fn connect(socket: &Path) -> io::Result<Self> {
        let (answers, requests) = UnixStream::connect(socket).await?.into_split();
        Ok(Self { socket: socket.to_owned(), requests, responses: BufReader::new(answers).lines() })
    }

    /// Sends a request and waits for the reply.
    ///
    /// # Errors
    /// Fails if the connection breaks or the resource cannot parse the request.
    ///
    /// # Cancel safety
    /// After a cancellation, the outcome is unknown and the connection is unusable.
    pub async fn request(&mut self, request: &Request) -> io::Result<Response> {
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        self.requests.write_all(&line).await?;
        let Some(answer) = self.responses.next_line().await? else {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!("the resource at {} closed the connection", self.socket.display()),
            ));
        };
        match serde_json::from_str(&answer)? {
            Response::Unreadable { why } => Err(io::Error::new(io::ErrorKind::InvalidData, why)),
            answer => Ok(answer),
        }
    }
}
