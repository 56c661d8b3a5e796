//! An HTTP gateway on the loopback address that passes each request on, or fails it as a rule says.

use std::{io, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    time::sleep,
};

/// The treatment of one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Pass,
    /// The request passes after the time that its data takes at this number of bytes per second, and its reply
    /// comes at that rate.
    Slow(u64),
    /// The request gets this status and error code.
    Refuse(u16, &'static str),
    /// The request gets no answer.
    Stall,
    /// The request passes, but the connection ends after this number of bytes of the reply.
    Cut(u64),
}

pub const SLOW_DOWN: Fate = Fate::Refuse(503, "SlowDown");

type Rule = Box<dyn FnMut(&str) -> Fate + Send>;

#[derive(Default)]
struct State {
    rule: Option<Rule>,
    /// The first line and the fate of each request so far.
    seen: Vec<(String, Fate)>,
}

/// A running gateway. It stops with the tokio runtime that started it.
pub struct Gateway {
    pub address: String,
    state: Arc<Mutex<State>>,
}

impl Gateway {
    pub async fn start(target: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let gateway = Self { address: listener.local_addr().unwrap().to_string(), state: Arc::default() };
        let (state, target) = (gateway.state.clone(), target.to_owned());
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                tokio::spawn(serve(near, target.clone(), state.clone()));
            }
        });
        gateway
    }

    /// Starts a gateway that leads nowhere, and refuses every request.
    pub async fn refusing() -> Self {
        let gateway = Self::start("").await;
        gateway.set(|_| Fate::Refuse(403, "AccessDenied"));
        gateway
    }

    /// Sets the rule, which gets the first line of each request.
    pub fn set(&self, rule: impl FnMut(&str) -> Fate + Send + 'static) {
        self.state.lock().rule = Some(Box::new(rule));
    }

    /// Gives each fate to this number of the next requests whose first line has the text. All others pass.
    pub fn script<const N: usize>(&self, mut steps: [(&'static str, usize, Fate); N]) {
        self.set(move |line| {
            let step = steps.iter_mut().find(|(text, left, _)| *left > 0 && line.contains(text));
            step.map_or(Fate::Pass, |(_, left, fate)| {
                *left -= 1;
                *fate
            })
        });
    }

    /// Returns the number of requests so far for which `counts` is true.
    pub fn count(&self, counts: impl Fn(&str, Fate) -> bool) -> usize {
        self.state.lock().seen.iter().filter(|(line, fate)| counts(line, *fate)).count()
    }
}

/// Serves the first request of a connection, and closes it.
async fn serve(near: TcpStream, target: String, state: Arc<Mutex<State>>) -> io::Result<()> {
    let (mut near, mut head) = (BufReader::new(near), String::new());
    while !head.ends_with("\r\n\r\n") {
        if near.read_line(&mut head).await? == 0 {
            return Ok(());
        }
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    near.read_exact(&mut body).await?;
    let (line, headers) = head.split_once("\r\n").unwrap();
    let fate = {
        let mut state = state.lock();
        let fate = state.rule.as_mut().map_or(Fate::Pass, |rule| rule(line));
        state.seen.push((line.to_owned(), fate));
        fate
    };
    let (rate, reply_bytes) = match fate {
        Fate::Pass => (None, u64::MAX),
        Fate::Slow(rate) => (Some(rate), u64::MAX),
        Fate::Cut(bytes) => (None, bytes),
        Fate::Stall => return near.read_u8().await.map(drop),
        Fate::Refuse(status, code) => {
            let text = format!("<Error><Code>{code}</Code></Error>");
            let head = format!("HTTP/1.1 {status} No\r\nConnection: close\r\nContent-Length: {}", text.len());
            return near.write_all(format!("{head}\r\n\r\n{text}").as_bytes()).await;
        }
    };
    let travel = async |bytes: usize| {
        if let Some(rate) = rate {
            sleep(Duration::from_secs_f64(bytes as f64 / rate as f64)).await;
        }
    };
    travel(body.len()).await;
    let mut far = TcpStream::connect(target).await?;
    far.write_all(format!("{line}\r\nconnection: close\r\n{headers}").as_bytes()).await?;
    far.write_all(&body).await?;
    let (mut reply, mut chunk) = (far.take(reply_bytes), vec![0; 1 << 20]);
    while let read @ 1.. = reply.read(&mut chunk).await? {
        travel(read).await;
        near.write_all(&chunk[..read]).await?;
    }
    Ok(())
}
