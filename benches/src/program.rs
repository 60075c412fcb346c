//! The code shared by every benchmark program: common flags, a temporary folder, and the report.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, ValueEnum};

use crate::machine::Machine;
use crate::report::{Report, bars};
use crate::{Outcome, interrupt};

/// The flags of every program.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Directory for the benchmark files [default: the folder of this program]. The benchmarks measure its file system.
    /// A run uses up to 11 GiB in a temporary folder there.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Runs a small part of each benchmark once, to check that it works. The results are not valid measurements.
    #[arg(long)]
    pub quick: bool,
    /// Writes the results as JSON to this file.
    #[arg(long)]
    json: Option<PathBuf>,
    /// Writes a report to this folder: an HTML page with all charts, an SVG file for each chart, and the results as
    /// JSON.
    #[arg(long)]
    report: Option<PathBuf>,
}

/// Returns the benchmarks that `only` selects, in the order of their declaration. If `only` is empty, returns all
/// benchmarks.
pub fn parts<P: ValueEnum + PartialEq + 'static>(only: &[P]) -> impl Iterator<Item = &'static P> {
    P::value_variants().iter().filter(move |part| only.is_empty() || only.contains(part))
}

/// Runs a program. `measure` receives a temporary folder, and adds its tables to the report.
pub fn run(name: &str, options: &Options, measure: impl FnOnce(&Path, &mut Report) -> Outcome<()>) -> ExitCode {
    exit(name, options.run(name, measure).map(|report| !report.has_failed()))
}

/// Returns the exit status of a program, and prints its error. `Ok(false)` stands for a missed target.
pub fn exit(name: &str, outcome: Outcome<bool>) -> ExitCode {
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{name}: {error}");
            ExitCode::FAILURE
        }
    }
}

impl Options {
    fn run(&self, name: &str, measure: impl FnOnce(&Path, &mut Report) -> Outcome<()>) -> Outcome<Report> {
        interrupt::listen()?;
        let program = env::current_exe()?;
        let parent = self.dir.as_deref().or(program.parent()).ok_or("this program has no folder")?;
        let scratch = tempfile::Builder::new().prefix(&format!("{name}-")).tempdir_in(parent)?;
        let mut report = Report::new(Machine::describe(name, scratch.path()));
        println!("{}", report.machine);
        measure(scratch.path(), &mut report)?;
        report.machine.note_end();
        println!("{}", report.machine.end());
        let json = format!("{:#}\n", report.json());
        if let Some(path) = &self.json {
            fs::write(path, &json)?;
        }
        if let Some(dir) = &self.report {
            fs::create_dir_all(dir)?;
            fs::write(dir.join("figures.json"), json)?;
            fs::write(dir.join("report.html"), report.html())?;
            for (number, section) in report.sections.iter().enumerate().filter(|(_, section)| section.charted > 0) {
                fs::write(dir.join(format!("chart-{}.svg", number + 1)), bars::draw(section))?;
            }
            println!("report: {}", dir.join("report.html").display());
        }
        scratch.close()?;
        Ok(report)
    }
}
