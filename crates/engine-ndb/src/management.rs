//! The client of the management node, and the certificates that its port requires.
//!
//! A request and its reply are a line with a name, lines of `key: value`, and an empty line.

use anyhow::{Context, Result, bail, ensure};
use sempre_model::ndb::{DataNodeId, NodesView, Place};
use sempre_net::Authority;
use std::{collections::BTreeMap, fs, path::Path, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// The timeout of a connection, and of a request for the status.
const TIMEOUT: Duration = Duration::from_secs(3);
const REPLY_MAX_BYTES: u64 = 1 << 20;

type Reply = BTreeMap<String, String>;

/// Writes the certificate of each kind of node, under the names that NDB searches for.
pub fn write_certificates(authority: &Authority, dir: &Path) -> Result<()> {
    fs::create_dir_all(dir)?;
    for (kind, name) in
        [("mgm-server", "NDB Management Node"), ("data-node", "NDB Data Node"), ("api", "NDB Node")]
    {
        let path = dir.join(format!("ndb-{kind}-cert"));
        if !fs::read_to_string(&path).is_ok_and(|chain| chain.ends_with(authority.cert_pem())) {
            let (key, chain) = authority.node_certificate(name)?;
            sempre_fs_util::write_durably(
                &dir.join(format!("ndb-{kind}-private-key")),
                key.as_bytes(),
                0o600,
            )?;
            sempre_fs_util::write_durably(&path, chain.as_bytes(), 0o600)?;
        }
    }
    Ok(())
}

async fn exchange(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request: &str,
) -> Result<Reply> {
    stream.write_all(format!("{request}\n\n").as_bytes()).await?;
    stream.flush().await?;
    let (mut lines, mut reply) =
        (BufReader::new(stream.take(REPLY_MAX_BYTES)).lines(), Reply::new());
    while let Some(line) = lines.next_line().await? {
        match line.split_once(':').map(|(key, value)| (key, value.trim())) {
            Some(("result" | "Error", why)) if why != "Ok" => {
                bail!("the management node reported: {why}")
            }
            Some((key, value)) => drop(reply.insert(key.into(), value.into())),
            None if line.is_empty() => return Ok(reply),
            None => {}
        }
    }
    bail!("the management node closed the connection")
}

/// A connection to the management node. It is unusable after an error.
pub struct Management(TlsStream<TcpStream>);

/// The state of the data nodes.
pub struct NodeStatus(Reply);

impl Management {
    pub async fn connect(manager: &Place, authority: &Authority) -> Result<Self> {
        let mut config = sempre_net::https_client(Some(authority.cert_pem()), None)?;
        config.alpn_protocols.clear();
        let config = authority.delegate(&config, "NDB Node", sempre_net::MEMBER_LIFETIME)?;
        let connect = async {
            let mut stream = TcpStream::connect((manager.host.as_str(), manager.port)).await?;
            stream.set_nodelay(true)?;
            exchange(&mut stream, "start tls").await?;
            let name = stream.peer_addr()?.ip().into();
            anyhow::Ok(Self(TlsConnector::from(Arc::new(config)).connect(name, stream).await?))
        };
        let connected = timeout(TIMEOUT, connect).await.unwrap_or_else(|late| Err(late.into()));
        connected.with_context(|| {
            format!("could not connect to the management node on {}", manager.member)
        })
    }

    pub async fn status(&mut self) -> Result<NodeStatus> {
        let reply = timeout(TIMEOUT, exchange(&mut self.0, "get status\ntypes: NDB")).await??;
        ensure!(reply.contains_key("nodes"), "the management node sent no status");
        Ok(NodeStatus(reply))
    }

    /// Shuts a data node down. If the others cannot continue without it, `force` shuts them all down
    /// after a checkpoint; otherwise the request is refused.
    pub async fn stop(&mut self, id: DataNodeId, force: bool) -> Result<()> {
        let request = format!("stop v2\nnode: {id}\nabort: 0\nforce: {}", u8::from(force));
        exchange(&mut self.0, &request).await.map(drop)
    }

    /// Takes a backup, and waits for its end.
    pub async fn back_up(&mut self, id: u32) -> Result<()> {
        exchange(&mut self.0, &format!("start backup\ncompleted: 2\nbackupid: {id}"))
            .await
            .map(drop)
    }

    pub async fn abort_backup(&mut self, id: u32) -> Result<()> {
        timeout(TIMEOUT, exchange(&mut self.0, &format!("abort backup\nid: {id}"))).await?.map(drop)
    }

    pub async fn create_second_group(&mut self) -> Result<()> {
        exchange(&mut self.0, "create nodegroup\nnodes: 3 4").await.map(drop)
    }
}

impl NodeStatus {
    fn field(&self, id: DataNodeId, name: &str) -> &str {
        self.0.get(&format!("node.{id}.{name}")).map_or("", String::as_str)
    }

    pub fn is_in_second_group(&self, id: DataNodeId) -> bool {
        self.field(id, "node_group") == "1"
    }

    pub fn view(&self) -> NodesView {
        NodesView {
            started: (1..=4)
                .filter(|id| ["STARTED", "SINGLE USER MODE"].contains(&self.field(*id, "status")))
                .collect(),
            connected: (1..=4)
                .filter(|id| !["", "NO_CONTACT", "UNKNOWN"].contains(&self.field(*id, "status")))
                .collect(),
            ..NodesView::default()
        }
    }
}
