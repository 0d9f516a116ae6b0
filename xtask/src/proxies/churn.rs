//! Clients that come, ask one thing, and go.
//!
//! Not by `pgbench -C`: it logs its clients in one after the other, however many they are, and so tells how long
//! one log-in takes.

use super::ways::{Way, Ways};
use anyhow::{Result, anyhow, bail};
use sempre_wire::pg::{
    Authentication, Backend,
    scram::{Client, ClientBinding, ClientKey, Secret, ServerKey},
    write,
};
use std::{
    io::{BufReader, Read, Write},
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

/// So many at a time. Both pools keep as many server connections afterwards, and the server has room for 100.
pub const CLIENTS: usize = 20;
const SELECT: &[u8] = b"select abalance from pgbench_accounts where aid = 1";

/// A client's keys of SCRAM. To make them of the password takes more than all the rest of a visit, on the same processors.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Keys {
    /// Made for each log-in, as most drivers do.
    Anew,
    /// Made once, as RFC 5802 allows. The other side has the same to do.
    Kept,
}

/// Connections a second.
pub fn measure(ways: &Ways, way: &Way, keys: Keys, seconds: u32) -> Result<f64> {
    let began = Instant::now();
    let client = || {
        let (mut count, mut kept) = (0, None::<(ClientKey, ServerKey)>);
        while began.elapsed() < Duration::from_secs(seconds.into()) {
            let secret = match kept.as_ref().filter(|_| keys == Keys::Kept) {
                Some((client, server)) => Secret::Keys { client, server: Some(server) },
                None => Secret::Password(ways.password.as_bytes()),
            };
            kept = visit(way, ways.user.as_bytes(), secret)?.keys().cloned().or(kept);
            count += 1;
        }
        Ok(count)
    };
    let count: Result<u32> = thread::scope(|scope| {
        let clients = [(); CLIENTS].map(|()| scope.spawn(client));
        clients.into_iter().map(|one| one.join().map_err(|_| anyhow!("a client broke off"))?).sum()
    });
    Ok(f64::from(count?) / began.elapsed().as_secs_f64())
}

/// One connection. Its exchange of SCRAM comes back.
fn visit(way: &Way, user: &[u8], secret: Secret) -> Result<Client> {
    let mut stream = BufReader::new(TcpStream::connect((way.host.as_str(), way.port))?);
    // Nobody listens in, so the nonce may be the same each time.
    let mut scram = Client::new(Default::default(), ClientBinding::None);
    let (mut out, mut asked) = (Vec::new(), false);
    write::startup(&mut out, 0, [(&b"user"[..], user)]);
    loop {
        stream.get_mut().write_all(&std::mem::take(&mut out))?;
        let mut head = [0; 5];
        stream.read_exact(&mut head)?;
        let [tag, length @ ..] = head;
        let mut body = vec![0; u32::from_be_bytes(length).saturating_sub(4) as usize];
        stream.read_exact(&mut body)?;
        match Backend::decode(tag, &body)? {
            Backend::Authentication(Authentication::Sasl(_)) => {
                write::sasl_initial_response(&mut out, scram.mechanism(), scram.first());
            }
            Backend::Authentication(Authentication::SaslContinue(first)) => {
                write::sasl_response(&mut out, &scram.answer(first, secret)?);
            }
            Backend::Authentication(Authentication::SaslFinal(last)) => scram.finish(last)?,
            Backend::ReadyForQuery(_) if asked => break,
            Backend::ReadyForQuery(_) => {
                write::query(&mut out, SELECT);
                asked = true;
            }
            _ if tag == b'E' => bail!("{}: {}", way.name, body.escape_ascii()),
            _ => {}
        }
    }
    write::terminate(&mut out);
    stream.get_mut().write_all(&out)?;
    Ok(scram)
}
