use std::io;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// A minimal Redis client for administrative commands in tests.
#[derive(Debug)]
pub struct RedisClient {
    stream: BufReader<TcpStream>,
}

/// A reply from Redis.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RedisReply {
    /// A null reply.
    None,
    /// A status or a value.
    Value(Vec<u8>),
    /// A number.
    Number(i64),
    /// An array of replies.
    List(Vec<RedisReply>),
    /// An error message.
    Error(String),
}

impl RedisReply {
    /// Returns a value or number as text. A null reply becomes an empty string.
    ///
    /// # Panics
    /// If the reply is an error or a list.
    pub fn text(&self) -> String {
        match self {
            RedisReply::None => String::new(),
            RedisReply::Value(value) => String::from_utf8_lossy(value).into_owned(),
            RedisReply::Number(number) => number.to_string(),
            RedisReply::List(_) | RedisReply::Error(_) => panic!("{self:?} is not text"),
        }
    }

    /// Returns the elements of a list as text.
    ///
    /// # Panics
    /// If the reply is not a list.
    pub fn texts(&self) -> Vec<String> {
        self.as_list().unwrap_or_else(|| panic!("{self:?} is not a list")).iter().map(Self::text).collect()
    }

    pub(super) fn as_list(&self) -> Option<&[Self]> {
        if let Self::List(list) = self { Some(list) } else { None }
    }
}

impl RedisClient {
    /// Connects to `host:port`.
    ///
    /// # Errors
    /// Fails if the connection cannot be established.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connection.
    pub async fn connect(endpoint: &str) -> io::Result<Self> {
        Ok(Self { stream: BufReader::new(TcpStream::connect(endpoint).await?) })
    }

    /// Sends a command and reads the reply. An error reply is returned as `Ok`.
    ///
    /// # Errors
    /// Fails if the connection breaks or the reply is malformed.
    ///
    /// # Cancel safety
    /// A cancelled command may still be executed. Its reply stays unread, so the connection must
    /// not be used again.
    pub async fn command(&mut self, words: &[impl AsRef<[u8]>]) -> io::Result<RedisReply> {
        let mut request = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            let word = word.as_ref();
            request.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            request.extend_from_slice(word);
            request.extend_from_slice(b"\r\n");
        }
        self.stream.write_all(&request).await?;
        self.reply().await
    }

    async fn reply(&mut self) -> io::Result<RedisReply> {
        let mut line = String::new();
        if self.stream.read_line(&mut line).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let line = line.trim_end();
        let (sort, rest) = line.split_at_checked(1).ok_or_else(unreadable)?;
        let number = || rest.parse::<i64>().map_err(|_| unreadable());
        Ok(match sort {
            "+" => RedisReply::Value(rest.as_bytes().to_vec()),
            "-" => RedisReply::Error(rest.to_owned()),
            ":" => RedisReply::Number(number()?),
            "$" | "*" if number()? < 0 => RedisReply::None,
            "$" => {
                let length = usize::try_from(number()?).map_err(|_| unreadable())?;
                let mut value = vec![0; length + 2];
                self.stream.read_exact(&mut value).await?;
                value.truncate(length);
                RedisReply::Value(value)
            }
            "*" => {
                let mut list = Vec::new();
                for _ in 0..number()? {
                    list.push(Box::pin(self.reply()).await?);
                }
                RedisReply::List(list)
            }
            _ => return Err(unreadable()),
        })
    }
}

fn unreadable() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "invalid Redis reply")
}
