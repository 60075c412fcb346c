//! The cost of permissions and of TLS: an open broker in turns with two that require logins.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use serde_json::Value;
use tidelog_benches::Outcome;
use tidelog_benches::broker_process::{command, program};
use tidelog_benches::report::Section;
use tidelog_benches::rounds::{Column, Rounds};
use tidelog_client::{Client, Compression, Credentials, Effect, Grantee, Name, NewToken, Operation, Rule, Tls};

use crate::scale::Scale;
use crate::shape::Shape;
use crate::tidelog::{Reading, Tidelog};
use crate::values::Values;
use crate::workload::{expect_records, fill};

const GB: f64 = 1e9;

const PASSWORD: &str = "the password of the benchmark";

/// The number of the user's rules that are about other topics.
const OTHER_RULES: u32 = 100;

/// Each broker adds two values to a round: GB/s, and its CPU seconds per GB.
const COLUMNS: [Column; 7] = [
    ("open", |round| round[0]),
    ("permissions", |round| round[2]),
    ("permissions and TLS", |round| round[4]),
    ("permissions / open", |round| round[2] / round[0]),
    ("TLS / open", |round| round[4] / round[0]),
    ("broker CPU s/GB, open", |round| round[1]),
    ("broker CPU s/GB, TLS", |round| round[5]),
];

pub(crate) fn measure(dir: &Path, open: &Tidelog, scale: &Scale) -> Outcome<Section> {
    let (plain, encrypted) = (secured(dir, "off")?, secured(dir, "required")?);
    let large = Shape { record_bytes: 1024, partitions: 1, compression: Compression::None, has_small_batches: false };
    let mut rows = Vec::new();
    for (shape, is_produce) in [(large, true), (Shape::SMALL_BATCHES, true), (large, false)] {
        let values = Values::new(shape.record_bytes, scale.text_bytes);
        let turn = |tidelog: &Tidelog| {
            let (topic, filled) = fill(tidelog, shape, &values, scale)?;
            let (mut time, mut cpu) = (filled.produced.time, filled.produced.cpu);
            if !is_produce {
                let consumed = tidelog.consume(&topic, shape.partitions, Reading::Batches)?;
                expect_records(filled.records, consumed.records)?;
                (time, cpu) = (consumed.time, consumed.cpu);
            }
            tidelog.delete_topic(&topic)?;
            let gigabytes = filled.batch_bytes as f64 / GB;
            Ok(vec![gigabytes / time.as_secs_f64(), cpu[0] / gigabytes])
        };
        let rounds =
            Rounds::run(scale.rounds, &mut [&mut || turn(open), &mut || turn(&plain), &mut || turn(&encrypted)])?;
        rows.push(rounds.row(format!("{}, {shape}", if is_produce { "produce" } else { "consume" }), &COLUMNS));
    }
    plain.stop()?;
    encrypted.stop()?;
    Ok(Section::new("Permissions and TLS, GB/s of record batches", 3, &COLUMNS, rows, Vec::new()))
}

/// Starts a broker that requires logins, and connects with the token of a user that may use the benchmark's topics.
fn secured(dir: &Path, tls: &str) -> Outcome<Tidelog> {
    let data_dir = dir.join(format!("tls-{tls}"));
    let (password, ca) = (data_dir.with_extension("password"), data_dir.with_extension("pem"));
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(&password)?.write_all(PASSWORD.as_bytes())?;
    let configs = [("tls", tls), ("admin_password_file", &password.display().to_string())];
    Tidelog::start_with(data_dir.clone(), &configs, async |address| {
        let printed = command(&program()?)
            .args(["cluster", "ca", "--output", "json", "--data-dir"])
            .arg(&data_dir)
            .output()?
            .stdout;
        std::fs::write(&ca, serde_json::from_slice::<Value>(&printed)?["pem"].as_str().unwrap_or_default())?;
        let trusted = (tls != "off").then(|| Tls::with_ca_file(&ca)).transpose()?;
        let connect = |credentials| {
            let builder = Client::builder(address).credentials(credentials);
            trusted.iter().fold(builder, |builder, tls| builder.tls(tls.clone())).connect()
        };
        let (admin, user) = (connect(Credentials::password("admin", PASSWORD)).await?.admin(), Name::new("bench")?);
        let mut rules = Vec::new();
        for prefix in (0..OTHER_RULES).map(|number| format!("other-{number}.")).chain(["topic-".to_owned()]) {
            let resource = format!("topic:{prefix}*").parse()?;
            rules.push(Rule { effect: Effect::Allow, operation: Operation::All, resource });
        }
        admin.create_user(&user, &[], None).await?;
        admin.change_rules(&Grantee::User(user.clone()), &rules, &[]).await?;
        let (token, _) = admin.create_token(NewToken { user: Some(user), ..NewToken::default() }).await?;
        Ok(connect(Credentials::token(token.expose())).await?)
    })
}
