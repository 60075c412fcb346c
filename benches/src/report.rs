//! Formats results as tables, a page with charts, and JSON.

pub mod bars;

use std::fmt;

use serde_json::{Value, json};

use self::bars::escaped;
use crate::machine::Machine;
use crate::spread::Spread;

/// A table column: a heading, and a function that computes the column's value from one round's measurements.
pub type Column = (&'static str, fn(&[f64]) -> f64);

/// One table.
#[derive(Clone, Debug)]
pub struct Section {
    /// Title of the table. It states the unit of the cells, except for cells that are ratios.
    pub title: &'static str,
    /// Column headings.
    pub columns: Vec<&'static str>,
    /// How many columns, counted from the left, are drawn as a chart. They must share a unit.
    pub charted: usize,
    /// Rows.
    pub rows: Vec<Row>,
    /// The targets that values in this table should meet.
    pub targets: Vec<Target>,
}

impl Section {
    /// Returns a table with these columns.
    #[must_use]
    pub fn new(title: &'static str, charted: usize, columns: &[Column], rows: Vec<Row>, targets: Vec<Target>) -> Self {
        Self { title, columns: columns.iter().map(|(name, _)| *name).collect(), charted, rows, targets }
    }
}

/// One row, with a cell for each column.
#[derive(Clone, Debug)]
pub struct Row {
    /// Row heading.
    pub name: String,
    /// One summary per column.
    pub cells: Vec<Spread>,
}

/// A target for a value.
#[derive(Clone, Debug)]
pub struct Target {
    /// Name of the value.
    pub name: String,
    /// Accepted range.
    pub bound: Bound,
    /// Measured value.
    pub found: f64,
}

/// The accepted range of a value.
#[derive(Clone, Copy, Debug)]
pub enum Bound {
    /// This value or more.
    AtLeast(f64),
    /// This value or less.
    AtMost(f64),
    /// Less than this value.
    Below(f64),
}

impl Bound {
    /// Returns the kind of the bound, and its value.
    const fn parts(self) -> (&'static str, f64) {
        match self {
            Self::AtLeast(least) => ("at least", least),
            Self::AtMost(most) => ("at most", most),
            Self::Below(end) => ("below", end),
        }
    }
}

impl Target {
    /// Creates a target from its accepted range `bound` and the measured value `found`.
    #[must_use]
    pub fn new(name: impl Into<String>, bound: Bound, found: f64) -> Self {
        Self { name: name.into(), bound, found }
    }

    /// Returns whether the measured value is in the accepted range.
    #[must_use]
    pub fn is_reached(&self) -> bool {
        match self.bound {
            Bound::AtLeast(least) => self.found >= least,
            Bound::AtMost(most) => self.found <= most,
            Bound::Below(end) => self.found < end,
        }
    }
}

/// The results of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The machine, and the versions of the compared systems.
    pub machine: Machine,
    /// Finished tables.
    pub sections: Vec<Section>,
    /// Whether the program fails if a target is missed.
    pub is_strict: bool,
}

impl Report {
    /// Creates a report without tables.
    #[must_use]
    pub const fn new(machine: Machine) -> Self {
        Self { machine, sections: Vec::new(), is_strict: false }
    }

    /// Prints a table and adds it to the report.
    pub fn add(&mut self, section: Section) {
        println!("\n{section}");
        self.sections.push(section);
    }

    /// Returns whether the run has failed: `is_strict` is set and a target was missed.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.is_strict && !self.sections.iter().flat_map(|section| &section.targets).all(Target::is_reached)
    }

    /// Returns the results as JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        json!({ "machine": self.machine, "sections": self.sections.iter().map(Section::json).collect::<Vec<_>>() })
    }

    /// Returns a page with charts, tables and targets.
    #[must_use]
    pub fn html(&self) -> String {
        let about = escaped(&self.machine.to_string()).replace('\n', "<br>");
        let sections: String = self.sections.iter().map(Section::html).collect();
        format!(
            "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>Tidelog benchmarks</title>\n\
             <meta name=\"viewport\" content=\"width=device-width\"><style>{STYLE}</style></head>\n\
             <body><h1>Tidelog benchmarks</h1><p>{about}</p>\n{sections}</body></html>\n"
        )
    }
}

/// The text of a cell without a figure.
const NOT_COUNTED: &str = "not counted";

const STYLE: &str = "\
    :root { color-scheme: light dark } \
    body { font: 15px/1.5 system-ui, sans-serif; max-width: 76rem; margin: 2rem auto; padding: 0 1rem } \
    section { margin: 3rem 0 } svg { max-width: 100%; height: auto } div { overflow-x: auto } \
    table { border-collapse: collapse; font-size: 13px; font-variant-numeric: tabular-nums } \
    th, td { padding: .3rem .8rem .3rem 0; text-align: left; border-bottom: 1px solid #8884; white-space: nowrap } \
    small { color: #64748b } .missed { color: #dc2626 }";

impl Section {
    fn html(&self) -> String {
        let head: String = self.columns.iter().map(|column| format!("<th>{}</th>", escaped(column))).collect();
        let cell = |spread: &Spread| {
            if spread.median.is_nan() {
                return format!("<td>{NOT_COUNTED}</td>");
            }
            let [median, min, max] = [spread.median, spread.min, spread.max].map(rounded);
            format!("<td>{median} <small>{min} to {max}</small></td>")
        };
        let row = |row: &Row| {
            format!("<tr><th>{}</th>{}</tr>\n", escaped(&row.name), row.cells.iter().map(cell).collect::<String>())
        };
        let target = |target: &Target| {
            let class = if target.is_reached() { "" } else { " class=\"missed\"" };
            format!("<li{class}>{}</li>\n", escaped(&target.to_string()))
        };
        // A chart already shows the title, so only a table without a chart needs a heading.
        let heading = if self.charted > 0 { bars::draw(self) } else { format!("<h2>{}</h2>\n", escaped(self.title)) };
        format!(
            "<section>{heading}<div><table><tr><th></th>{head}</tr>\n{}</table></div>\n<ul>\n{}</ul></section>\n",
            self.rows.iter().map(row).collect::<String>(),
            self.targets.iter().map(target).collect::<String>(),
        )
    }

    fn json(&self) -> Value {
        let cell = |(column, spread): (&&str, &Spread)| json!({ "column": column, "median": spread.median, "min": spread.min, "max": spread.max });
        let row = |row: &Row| json!({ "name": row.name, "cells": self.columns.iter().zip(&row.cells).map(cell).collect::<Vec<_>>() });
        let target = |target: &Target| {
            let (kind, bound) = target.bound.parts();
            json!({ "name": target.name, kind.replace(' ', "_"): bound, "found": target.found, "reached": target.is_reached() })
        };
        json!({
            "title": self.title,
            "rows": self.rows.iter().map(row).collect::<Vec<_>>(),
            "targets": self.targets.iter().map(target).collect::<Vec<_>>(),
        })
    }
}

/// Formats a Markdown table, with the targets below it.
impl fmt::Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "## {}\n", self.title)?;
        let names = self.rows.iter().map(|row| row.name.len()).max().unwrap_or(0);
        write!(f, "| {:names$} |", "")?;
        let widths: Vec<usize> = self.columns.iter().map(|column| column.chars().count().max(20)).collect();
        for (column, width) in self.columns.iter().zip(&widths) {
            write!(f, " {column:<width$} |")?;
        }
        write!(f, "\n|{:-<1$}|", "", names + 2)?;
        for width in &widths {
            write!(f, "{:-<1$}|", "", width + 2)?;
        }
        for row in &self.rows {
            write!(f, "\n| {:names$} |", row.name)?;
            for (cell, width) in row.cells.iter().zip(&widths) {
                write!(f, " {:<width$} |", shown(cell))?;
            }
        }
        writeln!(f, "\n")?;
        for target in &self.targets {
            writeln!(f, "- {target}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reached = if self.is_reached() { "reached" } else { "NOT REACHED" };
        let (bound, figure) = self.bound.parts();
        write!(f, "{}: {bound} {figure}, found {}: {reached}", self.name, rounded(self.found))
    }
}

fn shown(spread: &Spread) -> String {
    if spread.median.is_nan() {
        return NOT_COUNTED.to_owned();
    }
    format!("{} [{}, {}]", rounded(spread.median), rounded(spread.min), rounded(spread.max))
}

/// Formats a number with three significant digits. Digits before the decimal point are never dropped.
pub(crate) fn rounded(figure: f64) -> String {
    let decimals = match figure.abs() {
        ..1.0 => 3,
        1.0..10.0 => 2,
        10.0..100.0 => 1,
        _ => 0,
    };
    format!("{figure:.decimals$}")
}
