//! `tidelog cluster bundle`: collects diagnostic data into one file for a support request.
//!
//! ```text
//! tidelog-bundle-TIME/cluster.txt     health, alerts, brokers, topics, groups, and failed requests, as text
//! tidelog-bundle-TIME/cluster.json    the same as JSON, with every config
//! tidelog-bundle-TIME/metrics-N.txt   the metrics of broker N
//! ```

mod metrics;
mod snapshot;

use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::json;
use tar::{Builder, Header};
use tidelog_client::ClientBuilder;
use tidelog_command::error::CommandError;
use tidelog_command::flags::values;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{ANSWER_TIMEOUT, Connection, as_operator, state_file};
use tidelog_command::terminal::{ByteCount, Counted, Table};
use tidelog_proto::text::Timestamp;
use tidelog_records::clock::now_ms;

use self::snapshot::Snapshot;

#[derive(Clone, Debug, Args)]
pub struct Bundle {
    /// File to create. It must not exist. The default is a file in the current directory, with the time in its name.
    #[arg(long, value_name = "FILE", value_parser = values::path())]
    to: Option<PathBuf>,
    #[command(flatten)]
    connection: Connection,
}

impl Bundle {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let taken_ms = now_ms();
        // Keep colons out of the file name: they need quoting in a shell, and tar takes the text before a colon for a
        // host name.
        let time = Timestamp(taken_ms - taken_ms.rem_euclid(1000)).to_string().replace(':', "-").replace(".000", "");
        let folder = format!("tidelog-bundle-{time}");
        let path = self.to.clone().unwrap_or_else(|| PathBuf::from(format!("{folder}.tar.gz")));
        let io_error = CommandError::at(&path);

        let set = |builder: ClientBuilder| builder.request_timeout(ANSWER_TIMEOUT).retries_max(1);
        // The client shares these credentials, so the requests for metrics can send the token that it has read.
        let trust = self.connection.trust(&self.connection.cluster()?)?;
        let client = self
            .connection
            .connect_with(|builder| set(as_operator(builder).credentials(trust.credentials.clone())))
            .await?;
        let snapshot = Snapshot::take(&client, &trust, taken_ms).await;

        let mut archive = Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        let mut table = Table::new(&["FILE", "SIZE", "CONTENT"]);
        let unanswered = snapshot.unanswered.len();
        for (name, holds, text) in snapshot.files() {
            add(&mut archive, &format!("{folder}/{name}"), text.as_bytes(), taken_ms).map_err(&io_error)?;
            let object = json!({ "type": "file", "name": name, "bytes": text.len() });
            table.row([name, ByteCount(text.len() as u64).to_string(), holds], object);
        }
        let bytes = archive.into_inner().and_then(GzEncoder::finish).map_err(&io_error)?;
        state_file::create_private(&path).and_then(|mut file| file.write_all(&bytes)).map_err(&io_error)?;

        let requests = match unanswered {
            0 => "no request failed".to_owned(),
            some => format!("{} failed, see the end of cluster.txt", Counted(some as u64, "request", "requests")),
        };
        let (path, bytes) = (path.display().to_string(), bytes.len());
        options.print(|output| {
            table.write(output)?;
            output.line(
                format_args!("\nthe bundle is in {path} ({}); {requests}", ByteCount(bytes as u64)),
                || json!({ "type": "bundle", "path": path, "bytes": bytes, "unanswered": unanswered }),
            )
        })
    }
}

/// Adds a file to an archive, with the given modification time.
fn add(archive: &mut Builder<impl Write>, path: &str, content: &[u8], time_ms: i64) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(0o600);
    header.set_mtime(u64::try_from(time_ms / 1000).unwrap_or(0));
    archive.append_data(&mut header, path, content)
}
