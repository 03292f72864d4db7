//! Tests that play the server, and stall or break the socket.

use std::time::Duration;

use futures::future::join_all;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::*;

async fn pair() -> (Arc<DirectConnection>, JoinHandle<()>, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (ours, theirs) = tokio::join!(TcpStream::connect(address), listener.accept());
    let (direct, task) = DirectConnection::new(ours.unwrap());
    (direct, tokio::spawn(task), theirs.unwrap().0)
}

fn echo(text: &str) -> Cmd {
    let mut command = redis::cmd("ECHO");
    command.arg(text);
    command
}

fn as_text(value: RedisResult<Value>) -> String {
    redis::from_redis_value(value.unwrap()).unwrap()
}

/// Replies to each request with its last argument. Returns the count when the peer closes.
async fn echo_server(socket: TcpStream) -> usize {
    let (mut reader, mut writer) = socket.into_split();
    let (mut requests, mut answered) = (RespParser::default(), 0);
    while let Ok(Value::Array(words)) = requests.next(&mut reader).await {
        let Some(Value::BulkString(word)) = words.last() else { panic!("{words:?}") };
        let head = format!("${}\r\n", word.len());
        writer.write_all(&[head.as_bytes(), word, b"\r\n"].concat()).await.unwrap();
        answered += 1;
    }
    answered
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn each_caller_gets_its_reply_despite_cancelled_requests() {
    const CALLERS: usize = 50;
    const REQUESTS: usize = 200;
    let (direct, task, socket) = pair().await;
    let answering = tokio::spawn(echo_server(socket));
    let mut callers = JoinSet::new();
    for caller in 0..CALLERS {
        let direct = direct.clone();
        callers.spawn(async move {
            for number in 0..REQUESTS {
                let text = format!("{caller}/{number}");
                if number % 3 == 0 {
                    drop(direct.send(&echo("cancelled")));
                }
                assert_eq!(as_text(direct.request(&echo(&text)).await), text);
            }
        });
    }
    while let Some(caller) = callers.join_next().await {
        caller.unwrap();
    }
    task.abort();
    let forgotten = CALLERS * REQUESTS.div_ceil(3);
    assert_eq!(answering.await.unwrap(), CALLERS * REQUESTS + forgotten);
}

#[tokio::test]
async fn requests_to_a_full_socket_are_written_later_in_order() {
    const REQUESTS: usize = 64;
    let (direct, _task, socket) = pair().await;
    let text = |number| format!("{number:08}").repeat(32 * 1024);
    let answers: Vec<_> = (0..REQUESTS).map(|number| direct.send(&echo(&text(number)))).collect();
    sleep(Duration::from_millis(20)).await;
    assert!(!direct.state.lock().unsent.is_empty(), "the socket takes less than {REQUESTS} large requests");
    tokio::spawn(echo_server(socket));
    for (number, answer) in answers.into_iter().enumerate() {
        assert!(as_text(answer.await.unwrap()) == text(number), "{number}");
    }
    assert!(
        direct.state.lock().unsent.is_empty() && direct.state.lock().unsent.capacity() <= MAX_IDLE_CAPACITY
    );
}

#[tokio::test]
async fn a_closed_socket_fails_pending_and_later_requests() {
    let (direct, task, socket) = pair().await;
    let answers: Vec<_> = (0..20).map(|_| direct.send(&echo("x"))).collect();
    drop(socket);
    let all = timeout(Duration::from_secs(5), join_all(answers)).await.expect("all pending requests end");
    assert!(all.into_iter().all(|answer| !matches!(answer, Ok(Ok(_)))));
    assert!(direct.is_closed());
    assert!(direct.request(&echo("x")).await.unwrap_err().is_io_error());
    task.await.unwrap();
}

#[tokio::test]
async fn a_dropped_task_fails_pending_requests() {
    let (direct, task, _socket) = pair().await;
    let answer = direct.send(&echo("x"));
    task.abort();
    assert!(timeout(Duration::from_secs(5), answer).await.unwrap().is_err());
    assert!(direct.is_closed());
}

#[tokio::test]
async fn an_early_server_error_is_returned_to_the_first_request() {
    let (direct, task, mut socket) = pair().await;
    socket.write_all(b"-ERR max number of clients reached\r\n").await.unwrap();
    task.await.unwrap();
    let refusal = direct.request(&echo("x")).await.unwrap_err();
    assert_eq!(refusal.detail(), Some("max number of clients reached"));
    assert!(direct.request(&echo("x")).await.unwrap_err().is_io_error());
}

#[tokio::test]
async fn an_unsolicited_reply_closes_the_connection() {
    let (direct, task, mut socket) = pair().await;
    socket.write_all(b"+OK\r\n").await.unwrap();
    task.await.unwrap();
    assert!(direct.request(&echo("x")).await.unwrap_err().is_io_error());
}

#[tokio::test]
async fn a_malformed_reply_closes_the_connection() {
    let (direct, _task, mut socket) = pair().await;
    let asked = direct.send(&echo("x"));
    socket.write_all(b"hello\r\n").await.unwrap();
    assert!(timeout(Duration::from_secs(5), asked).await.unwrap().unwrap().is_err());
    assert!(direct.is_closed());
}
