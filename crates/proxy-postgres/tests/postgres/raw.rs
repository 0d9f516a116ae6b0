//! A test client that sends and reads individual protocol messages.

use super::common::*;
use std::net::SocketAddr;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

/// A raw protocol connection.
pub struct Raw(pub TcpStream);

impl Raw {
    pub async fn begin(routed: &Routed) -> Self {
        Self::to(routed.address).await
    }

    pub async fn to(address: SocketAddr) -> Self {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(&startup()).await.unwrap();
        let mut raw = Self(stream);
        raw.until(b'Z').await;
        raw
    }

    pub async fn say(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).await.unwrap();
    }

    pub async fn message(&mut self) -> Vec<u8> {
        let read = async {
            let mut message = vec![0; 5];
            self.0.read_exact(&mut message).await.unwrap();
            let length = u32::from_be_bytes(message[1..].try_into().unwrap()) as usize;
            message.resize(1 + length, 0);
            self.0.read_exact(&mut message[5..]).await.unwrap();
            message
        };
        timeout(PATIENCE, read).await.expect("an answer")
    }

    /// Reads up to and including a message of this type.
    pub async fn until(&mut self, tag: u8) -> String {
        let mut said = String::new();
        loop {
            let message = self.message().await;
            said.push_str(&String::from_utf8_lossy(&message));
            if message[0] == tag {
                return said;
            }
        }
    }

    pub async fn server(&mut self) -> String {
        self.say(&query("show cluster_name")).await;
        self.until(b'Z').await
    }
}
