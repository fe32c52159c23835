//! The broker under load, and how a run logs in and subscribes there.

use std::io;
use std::time::Duration;

use clap::Args;
use warren_client::mqtt::Client;
use warren_net::{Socket, tcp};
use warren_proto::mqtt::{Connect, Qos, SubscriptionOptions, Version, Will, kind, write};

pub const VERSION: Version = Version::V311;
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The broker under load.
#[derive(Args, Clone, Debug)]
pub struct Target {
    /// HOST:PORT of the broker; connections take several in turn
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:1883")]
    address: Vec<String>,
    /// User name, or VHOST:USER; anonymous without one
    #[arg(long, requires = "password")]
    user: Option<String>,
    /// Password
    #[arg(long, requires = "user")]
    password: Option<String>,
    /// The broker's processes, to measure their processor time and memory
    #[arg(long, value_delimiter = ',')]
    pub pids: Vec<u32>,
    /// Prints the result as JSON
    #[arg(long)]
    pub json: bool,
}

impl Target {
    /// Opens the connection with this number.
    pub async fn connect(&self, number: u32, clean_start: bool) -> io::Result<Client> {
        self.connect_with(number, clean_start, None, REPLY_TIMEOUT).await
    }

    /// [`connect`](Self::connect) with a will, and a timeout for each reply.
    pub async fn connect_with(
        &self,
        number: u32,
        clean_start: bool,
        will: Option<Will<'_>>,
        timeout: Duration,
    ) -> io::Result<Client> {
        let address = self.address[number as usize % self.address.len()].as_str();
        let stream = tcp::connect(address).await.map_err(|error| io::Error::other(format!("{address}: {error}")))?;
        stream.set_nodelay(true)?;
        let mut client = Client::new(Socket::new(stream)?, timeout);

        let client_id = &format!("perf-{}-{number}", std::process::id());
        let user_name = self.user.as_deref();
        let password = self.password.as_deref().map(str::as_bytes);
        let connect =
            Connect { version: VERSION, clean_start, client_id, will, user_name, password, ..Connect::default() };
        write::connect(client.output(), &connect);
        match client.reply(kind::CONNACK).await?.body[..] {
            [_, 0] => Ok(client),
            ref other => Err(io::Error::other(format!("{address} refused the connection: CONNACK {other:?}"))),
        }
    }
}

/// The text is no QoS level.
#[derive(Debug, thiserror::Error)]
#[error("must be 0, 1 or 2")]
pub struct InvalidQos;

pub fn parse_qos(text: &str) -> Result<Qos, InvalidQos> {
    text.parse::<u8>().ok().filter(|level| *level < 3).and_then(|level| Qos::from_bits(level).ok()).ok_or(InvalidQos)
}

pub fn topic(number: u32) -> String {
    format!("perf/{}/{number}", std::process::id())
}

pub async fn subscribe_to(client: &mut Client, filter: &str, qos: Qos) -> io::Result<()> {
    write::subscribe(client.output(), VERSION, 1, filter, SubscriptionOptions { qos, ..Default::default() });
    if client.reply(kind::SUBACK).await?.body.last() != Some(&(qos as u8)) {
        return Err(io::Error::other(format!("the broker did not grant QoS {} for {filter}", qos as u8)));
    }
    Ok(())
}
