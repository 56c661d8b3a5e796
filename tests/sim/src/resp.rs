//! A RESP client connection over the simulated network.

use std::io;

use bytes::BytesMut;
use tokio::io::AsyncWriteExt as _;
use turmoil::net::TcpStream;

use super::{
    env::{Traced, elapsed_ms},
    trace::Trace,
};
use miraft_tests::resp::{Value, next};

pub struct Connection {
    io: Traced,
    buffer: BytesMut,
}

impl Connection {
    pub async fn open(addr: &str, host: &str, trace: &Trace) -> io::Result<Self> {
        let io = TcpStream::connect(addr).await?;
        trace.note(elapsed_ms(), host, b"connected");
        Ok(Self { io: Traced { io, host: host.into(), trace: trace.clone() }, buffer: BytesMut::new() })
    }

    /// Sends encoded commands at once and waits for their replies.
    pub async fn pipeline(&mut self, commands: &[Vec<u8>]) -> io::Result<Vec<Value>> {
        self.io.write_all(&commands.concat()).await?;
        let mut replies = Vec::new();
        for _ in commands {
            replies.push(next(&mut self.io, &mut self.buffer).await?);
        }
        Ok(replies)
    }
}
