//! The input formats of records: format strings, JSON, CSV and whole files.

use std::str::FromStr;

use super::csv::CsvColumns;
use super::csv_rows::CsvRows;
use super::input_format::InputFormat;
use crate::format::format_parts::FormatError;

/// The value of `produce --format`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordFormat {
    /// One JSON object per line.
    Json,
    /// A format string.
    Fields(InputFormat),
}

impl FromStr for RecordFormat {
    type Err = FormatError;

    fn from_str(text: &str) -> Result<Self, FormatError> {
        if text == "json" { Ok(Self::Json) } else { text.parse().map(Self::Fields) }
    }
}

/// A parser of records.
#[derive(Clone, Debug)]
pub enum RecordParser {
    /// Parses records according to a format string.
    Fields {
        format: InputFormat,
        keeps_cr: bool,
    },
    /// Parses one JSON object per line.
    Json {
        keeps_partition: bool,
    },
    Csv {
        rows: CsvRows,
        columns: CsvColumns,
    },
    /// Takes each line as a value, and a field of its JSON as the key.
    Keyed {
        key_field: String,
    },
    /// Takes the exact bytes of a file as one value.
    Whole {
        key_field: Option<String>,
    },
}

impl RecordParser {
    /// Returns a parser that reads each line as a record value. Lines may end with LF or CR LF.
    #[cfg(test)]
    pub fn value_line() -> Self {
        Self::Fields { format: InputFormat::value_line(), keeps_cr: false }
    }

    /// Returns the bytes that end a record. Not valid for CSV and whole files.
    pub(crate) fn record_end(&self) -> &[u8] {
        match self {
            Self::Fields { format, .. } => format.record_end(),
            _ => b"\n",
        }
    }

    /// Returns whether a CR before the record delimiter is dropped as part of a CR LF line end.
    pub(crate) fn drops_cr(&self) -> bool {
        match self {
            Self::Fields { format, keeps_cr } => !keeps_cr && format.record_end() == b"\n",
            Self::Json { .. } | Self::Csv { .. } | Self::Keyed { .. } => true,
            Self::Whole { .. } => false,
        }
    }

    /// Checks whether each line is a whole value, so that the values of a container file can take the place of lines.
    pub(crate) fn reads_values(&self) -> bool {
        match self {
            Self::Fields { format, .. } => *format == InputFormat::value_line(),
            Self::Keyed { .. } => true,
            Self::Json { .. } | Self::Csv { .. } | Self::Whole { .. } => false,
        }
    }

    /// Checks whether the format string looks like CSV, as in `%k,%v`. Such a format misreads quoted CSV fields.
    pub fn may_misread_csv(&self) -> bool {
        matches!(self, Self::Fields { format, .. } if format.table_separator().is_some() && format.has_raw_fields())
    }
}
