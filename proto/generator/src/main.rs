//! Generates the Rust code for the `.proto` files, and copies the definitions of the on-disk messages to
//! `docs/internals/format.md`. Run it with `just api-code`. It does not need `protoc`, because it uses a
//! protobuf compiler written in Rust.

#![forbid(unsafe_code)]

mod calls;
mod stubs;

use std::error::Error;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use prost_build::Service;

/// The source tree.
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// The folder of the API's `.proto` files. Each package has a subfolder, such as `tidelog/v1` for `tidelog.v1`. Imports
/// are relative to this folder.
const API: &str = "proto";

/// The folder of the generated code for the API.
const API_CODE: &str = "proto/src/generated";

/// The package of the public API. Brokers serve its descriptors through gRPC reflection.
const PUBLISHED: &str = "tidelog.v1";

/// The package of the API between brokers.
const PEER: &str = "tidelog.peer.v1";

/// The OpenTelemetry package for sending traces to a collector.
const OTLP: &str = "opentelemetry.proto.collector.trace.v1";

/// The folder of the `.proto` files for the messages that brokers store on disk.
const STORED: &str = "raft/state/proto";

/// The folder of the generated code for the messages that brokers store on disk.
const STORED_CODE: &str = "raft/state/src/generated";

/// The folder of the broker's table of calls.
const CALLS_CODE: &str = "server/grpc/src/generated";

/// The folder of the list of messages that the fuzzer decodes.
const FUZZ_CODE: &str = "tests/fuzz/src/generated";

/// The document into which the definitions of the on-disk messages are copied.
const DOCUMENT: &str = "docs/internals/format.md";

/// The fields that are generated as a `Box`. Each is much larger and rarer than the other variants of its `oneof`.
const BOXED: [&str; 11] = [
    "CreateTopicsResult.result.error",
    "DeleteRecordsResult.result.error",
    "DescribeTopicsResult.result.error",
    "FetchItem.item.closed",
    "FetchRecordsResponse.result.error",
    "InitProducerIdResponse.result.error",
    "JoinResponse.event.committed",
    "ListOffsetsResult.result.error",
    "ProduceAck.result.error",
    "ProduceRecordsResult.result.error",
    "TransferLeadershipResponse.result.error",
];

/// The messages that hold secrets. They get no derived `Debug`, so that no log line can contain their fields.
const SECRET: [&str; 5] =
    ["CreateJoinTokenResponse", "CreateTokenResponse", "LoginRequest", "LoginResponse", "PasswordVerifier"];

fn main() -> Result<(), Box<dyn Error>> {
    generate(Path::new(ROOT))
}

/// Writes all generated files to the source tree at `out`. The target folders must already exist.
fn generate(out: &Path) -> Result<(), Box<dyn Error>> {
    let root = Path::new(ROOT);
    let mut fuzzed = fs::read_to_string(root.join(FUZZ_CODE).join("messages.rs"))?;
    let mut served = Vec::new();
    for (package, module) in [(PUBLISHED, "v1"), (PEER, "peer"), (OTLP, "otlp")] {
        let mut compiler = compiled(&root.join(API), &root.join(API).join(package.replace('.', "/")))?;
        let descriptors = compiler.include_source_info(false).encode_file_descriptor_set();
        fs::write(out.join(API_CODE).join(format!("{package}.bin")), descriptors)?;
        let services = write_code(&mut compiler, &out.join(API_CODE))?;
        // Brokers only call a collector of traces.
        served.extend(services.into_iter().filter(|service| service.package == package && package != OTLP));
        add_fuzzed(&mut fuzzed, &compiler, module);
    }
    fs::write(out.join(CALLS_CODE).join("calls.rs"), calls::table(&served)?)?;
    fs::write(out.join(FUZZ_CODE).join("messages.rs"), fuzzed)?;
    write_code(&mut compiled(&root.join(STORED), &root.join(STORED))?, &out.join(STORED_CODE))?;
    let document = with_messages(&fs::read_to_string(root.join(DOCUMENT))?, &root.join(STORED))?;
    Ok(fs::write(out.join(DOCUMENT), document)?)
}

/// Compiles the `.proto` files of a folder.
fn compiled(include_root: &Path, folder: &Path) -> Result<protox::Compiler, Box<dyn Error>> {
    let mut compiler = protox::Compiler::new([include_root])?;
    compiler.include_imports(true).open_files(proto_files(folder)?)?;
    Ok(compiler)
}

/// Writes one file for each package, and returns the services. Comments become documentation in the code, but are not
/// part of the descriptors.
fn write_code(compiler: &mut protox::Compiler, out_dir: &Path) -> io::Result<Vec<Service>> {
    let stubs = stubs::Stubs::default();
    let mut generator = prost_build::Config::new();
    generator.out_dir(out_dir).bytes(["."]).service_generator(Box::new(stubs.clone()));
    for field in BOXED {
        generator.boxed(format!("{PUBLISHED}.{field}"));
    }
    let files = compiler.include_source_info(true).file_descriptor_set();
    let skipped = SECRET.map(|message| format!(".{PUBLISHED}.{message}"));
    generator.skip_debug(skipped).compile_fds(files)?;
    Ok(stubs.services.take())
}

/// Adds the requests and responses of a package that the fuzzer's list lacks.
fn add_fuzzed(list: &mut String, compiler: &protox::Compiler, module: &str) {
    let files = compiler.file_descriptor_set().file;
    let methods = files.iter().flat_map(|file| &file.service).flat_map(|service| &service.method);
    for message in methods.flat_map(|method| [method.input_type(), method.output_type()]) {
        let line = format!("    check::<{module}::{}>,\n", message.rsplit('.').next().unwrap_or_default());
        if !list.contains(&line) {
            list.insert_str(list.len() - "]\n".len(), &line);
        }
    }
}

/// Returns the files of a folder in sorted order, so that the generated code is deterministic.
fn proto_files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "proto") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// Fills each code block that names a file, as in "```proto metadata.proto", with the messages of that file.
fn with_messages(document: &str, folder: &Path) -> io::Result<String> {
    let mut blocks = document.split("```proto ");
    let mut replaced = blocks.next().unwrap_or_default().to_owned();
    for block in blocks {
        let (name, rest) = block.split_once('\n').unwrap_or((block, ""));
        let file = fs::read_to_string(folder.join(name))?;
        let (_, messages) = file.split_once(";\n\n").unwrap_or(("", &file));
        let (_, after) = rest.split_once("```").unwrap_or_default();
        replaced += &format!("```proto {name}\n{messages}```{after}");
    }
    Ok(replaced)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_generated_files_are_up_to_date() {
        let dir = tempfile::tempdir().unwrap();
        let names = |dir: &Path| {
            let mut names: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
            names.sort();
            names
        };
        for folder in [API_CODE, STORED_CODE, CALLS_CODE, FUZZ_CODE, "docs/internals"] {
            fs::create_dir_all(dir.path().join(folder)).unwrap();
        }
        generate(dir.path()).unwrap();
        for folder in [API_CODE, STORED_CODE, CALLS_CODE, FUZZ_CODE, "docs/internals"] {
            let [new, kept] = [dir.path(), Path::new(ROOT)].map(|root| root.join(folder));
            assert!(folder == "docs/internals" || names(&new) == names(&kept), "{folder} has other files");
            for name in names(&new) {
                let is_same = fs::read(new.join(&name)).unwrap() == fs::read(kept.join(&name)).unwrap();
                assert!(is_same, "{name:?} is outdated; `just api-code` updates it");
            }
        }
    }
}
