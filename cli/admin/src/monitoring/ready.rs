//! `tidelog ready`: the health check of a container, which has neither credentials nor another HTTP client.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::dev_cluster::DevState;
use tidelog_command::session::{ChosenBy, Connection};

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Args)]
pub struct Ready {
    /// Address of the broker's HTTP port [default: the first running broker of `tidelog dev`, if commands use that
    /// cluster; otherwise 127.0.0.1:7421].
    #[arg(long, value_name = "IP:PORT")]
    http: Option<SocketAddr>,
}

impl Ready {
    pub fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let http = self.http.or_else(local_broker).unwrap_or_else(|| (Ipv4Addr::LOCALHOST, 7421).into());
        let problem = match ask(http) {
            Ok(answer) if answer.starts_with("HTTP/1.1 200 ") => None,
            Ok(answer) => Some(answer.lines().last().unwrap_or("no answer").escape_debug().to_string()),
            Err(error) => Some(format!("{http}: {error}")),
        };
        let text = problem.as_ref().map_or_else(|| "ready".to_owned(), |problem| format!("not ready: {problem}"));
        options.print_line(text, || json!({ "type": "readiness", "ready": problem.is_none(), "problem": problem }))?;
        Ok(if problem.is_none() { Outcome::Done } else { Outcome::NotHealthy })
    }
}

/// Returns the HTTP address of a broker of `tidelog dev`, if commands use that cluster.
fn local_broker() -> Option<SocketAddr> {
    let ChosenBy::LocalCluster(_) = Connection::default().chosen_by().ok()? else { return None };
    DevState::load().ok()??.running().next().map(|node| node.http_address)
}

fn ask(http: SocketAddr) -> io::Result<String> {
    let (mut stream, mut answer) = (TcpStream::connect_timeout(&http, TIMEOUT)?, String::new());
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET /health/ready HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")?;
    stream.take(4096).read_to_string(&mut answer).map(|_| answer)
}
