//! Converts rows of CSV to records.

use bytes::Bytes;
use serde_json::{Map, Value};

use super::input_format::{InputError, InputFormat, InputRecord, shown};
use crate::format::format_parts::Field;

/// The first columns of the console's CSV download.
const DOWNLOADED: [&str; 6] = ["time", "partition", "offset", "key", "value", "headers"];

/// The flags that say how to read a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CsvOptions {
    /// The field separator; `None` to detect it.
    pub separator: Option<u8>,
    /// The names of the columns; empty if the first row has them.
    pub names: Vec<String>,
    /// The column that is also the key of each record.
    pub key: Option<String>,
    /// Whether each row becomes a JSON object, even if a column is named `value`.
    pub is_json: bool,
}

/// How the CSV columns map to the parts of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CsvColumns {
    /// The first row has not been read yet.
    Unnamed(CsvOptions),
    /// Each column maps to one field of the record, such as the key, the value or a header.
    Fields(Vec<Field>),
    /// The record's value is the whole row, as a JSON object with one member per column. The column at index `key` is
    /// also the record's key.
    Members { names: Vec<String>, key: Option<usize> },
}

impl CsvColumns {
    /// Takes the columns from a format string: each field becomes one column.
    pub fn of_format(format: &InputFormat) -> Self {
        Self::Fields(format.fields().cloned().collect())
    }

    /// Converts a row to a record. Returns `None` for the header row and for empty rows. An error includes the
    /// offending text.
    pub fn read(&mut self, mut row: Vec<Vec<u8>>) -> Result<Option<InputRecord>, (InputError, Bytes)> {
        // Skip rows whose fields are all blank, which spreadsheets often export.
        if row.iter().all(|field| field.trim_ascii().is_empty()) {
            return Ok(None);
        }
        let expected = match self {
            // Skip a `sep=` line, which spreadsheets put above the header row to name the separator.
            Self::Unnamed(_) if row[0].starts_with(b"sep=") => return Ok(None),
            Self::Unnamed(options) => {
                let given: Vec<Vec<u8>> = options.names.iter().map(|name| name.clone().into()).collect();
                let names = if given.is_empty() { &row } else { &given };
                *self = Self::named(names, options).map_err(|error| (error, Bytes::new()))?;
                return if given.is_empty() { Ok(None) } else { self.read(row) };
            }
            Self::Fields(fields) => fields.len(),
            Self::Members { names, .. } => names.len(),
        };
        while row.len() > expected && row.last().is_some_and(Vec::is_empty) {
            row.pop();
        }
        let has_spaced_quote = row.iter().any(|field| field.starts_with(b" \""));
        if row.len() != expected {
            let found = row.len();
            let error = match self {
                _ if has_spaced_quote => InputError::SpacedQuote,
                Self::Members { .. } if expected == 1 => InputError::Title { found },
                _ => InputError::Columns { found, expected },
            };
            return Err((error, row.join(&b',').into()));
        }
        let mut record = InputRecord { has_spaced_quote, ..InputRecord::default() };
        match self {
            Self::Unnamed(_) => {}
            Self::Fields(fields) => {
                for (field, text) in fields.iter().zip(row) {
                    let text = Bytes::from(text);
                    record.set(field, text.clone()).map_err(|error| match error {
                        InputError::Field { field, .. } if text.is_empty() => {
                            (InputError::Column { name: field.to_owned(), problem: "is empty in this row" }, text)
                        }
                        error => (error, text),
                    })?;
                }
            }
            Self::Members { names, key } => {
                record.key = key
                    .and_then(|key| row.get(key))
                    .filter(|key| !key.is_empty())
                    .map(|key| Bytes::copy_from_slice(key));
                let members =
                    names.iter().zip(row).map(|(name, field)| Ok((name.clone(), Value::String(text(field)?))));
                let members = members.collect::<Result<Map<_, _>, _>>()?;
                record.is_row = true;
                record.value = Some(Value::Object(members).to_string().into());
            }
        }
        Ok(Some(record))
    }

    /// Says how the rows are read, so that users can see a wrong guess; `None` until the columns are known.
    pub fn describe(&self, separator: u8) -> Option<String> {
        let separated = format!("separated by {:?}", char::from(separator));
        match self {
            Self::Unnamed(_) => None,
            Self::Fields(_) => Some(format!(
                "the columns, {separated}, are the parts of a record; to store whole rows, add --rows-as-json"
            )),
            Self::Members { names, .. } => {
                let is_number =
                    |name: &String| name.bytes().all(|byte| byte.is_ascii_digit() || b"-.:".contains(&byte));
                let advice = "; if the first row is data, name the columns with --columns";
                let advice = if names.iter().any(is_number) { advice } else { "" };
                Some(format!("each row becomes a JSON object with the columns {}, {separated}{advice}", shown(names)))
            }
        }
    }

    /// Parses the row of column names.
    fn named(row: &[Vec<u8>], options: &CsvOptions) -> Result<Self, InputError> {
        let mut names = Vec::new();
        for name in row {
            names.push(text(name.clone()).map_err(|(error, _)| error)?.trim().to_owned());
        }
        names.truncate(names.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1));
        if let Some(unnamed) = names.iter().position(String::is_empty) {
            return Err(InputError::UnnamedColumn { number: unnamed + 1 });
        }
        if let Some(name) = names.iter().find(|name| name.starts_with('"')) {
            let problem = "has a space before its quotation mark; remove the space";
            return Err(InputError::Column { name: name.clone(), problem });
        }
        if let Some(twice) = names.iter().enumerate().find(|(place, name)| names[..*place].contains(name)) {
            return Err(InputError::Column { name: twice.1.clone(), problem: "is twice in the first row" });
        }
        if names.iter().any(|name| name.eq_ignore_ascii_case("value")) && options.key.is_none() && !options.is_json {
            if names.iter().take(DOWNLOADED.len()).eq(DOWNLOADED) {
                return Err(InputError::Downloaded);
            }
            let field = |name: &String| {
                let problem = "is not a part of a record; allowed are key, value, partition, timestamp and \
                               header.NAME; to store each row as a JSON object, add --rows-as-json";
                column(name).ok_or_else(|| InputError::Column { name: name.clone(), problem })
            };
            return Ok(Self::Fields(names.iter().map(field).collect::<Result<_, _>>()?));
        }
        let place = |wanted: &str| names.iter().position(|name| name.eq_ignore_ascii_case(wanted));
        let key = match options.key.clone() {
            None => None,
            Some(key) => Some(place(&key).ok_or(InputError::Column { name: key, problem: "is not in the first row" })?),
        };
        Ok(Self::Members { names, key })
    }
}

/// Returns a field as a string. Rejects invalid UTF-8, because replacing it would store damaged text.
fn text(field: Vec<u8>) -> Result<String, (InputError, Bytes)> {
    String::from_utf8(field).map_err(|error| (InputError::NotUtf8, error.into_bytes().into()))
}

/// Returns the record field that a column with this name fills.
fn column(name: &str) -> Option<Field> {
    let format = match name.to_ascii_lowercase().as_str() {
        "key" => "%k",
        "value" => "%v",
        "partition" => "%p",
        "timestamp" | "timestamp_ms" => "%T",
        _ => {
            let (prefix, name) = name.split_at_checked("header.".len())?;
            return prefix.eq_ignore_ascii_case("header.").then(|| Field::Header(name.to_owned()));
        }
    };
    format.parse::<InputFormat>().ok()?.fields().next().cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(fields: &[&str]) -> Vec<Vec<u8>> {
        fields.iter().map(|field| field.as_bytes().to_vec()).collect()
    }

    fn unnamed(key: Option<&str>) -> CsvColumns {
        CsvColumns::Unnamed(CsvOptions { key: key.map(str::to_owned), ..CsvOptions::default() })
    }

    #[test]
    fn rows_become_json_values_or_whole_records() {
        let mut columns = unnamed(Some("id"));
        assert_eq!(columns.read(row(&["name", "id"])), Ok(None));
        let record = columns.read(row(&["Smith, Ann", "007"])).unwrap().unwrap();
        assert_eq!(record.key.as_deref(), Some(&b"007"[..]));
        assert_eq!(record.value.as_deref(), Some(&br#"{"id":"007","name":"Smith, Ann"}"#[..]));

        let mut columns = unnamed(None);
        for row_without_record in
            [&["sep=", ""][..], &["Key", "VALUE", "timestamp", "Header.region", ""], &["", " ", ""]]
        {
            assert_eq!(columns.read(row(row_without_record)), Ok(None));
        }
        let record = columns.read(row(&["k", "v", "1970-01-02", "eu", ""])).unwrap().unwrap();
        assert_eq!((record.key.as_deref(), record.timestamp_ms), (Some(&b"k"[..]), Some(86_400_000)));
        assert_eq!(record.headers, [("region".to_owned(), Some(Bytes::from_static(b"eu")))]);

        let mut columns = CsvColumns::of_format(&"%k,%v".parse().unwrap());
        assert_eq!(columns.read(row(&["k", "v"])).unwrap().unwrap().value.as_deref(), Some(&b"v"[..]));
    }

    /// Regression test: Excel writes "CSV (Comma delimited)" in the machine's code page. Such text used to be stored
    /// with replacement characters.
    #[test]
    fn rows_in_another_encoding_are_rejected() {
        let latin = vec![b"M\xfcller".to_vec()];
        let mut columns = unnamed(None);
        assert_eq!(columns.read(latin.clone()), Err((InputError::NotUtf8, Bytes::new())), "as a column name");
        assert_eq!(columns.read(row(&["name"])), Ok(None));
        assert_eq!(columns.read(latin), Err((InputError::NotUtf8, Bytes::from_static(b"M\xfcller"))));
        assert!(columns.read(row(&["Müller"])).unwrap().is_some());
    }

    #[test]
    fn rows_that_do_not_match_the_columns_are_rejected() {
        let refused = |names: &[&str], key: Option<&str>, fields: &[&str]| {
            let mut columns = unnamed(key);
            let (error, text) = columns.read(row(names)).and_then(|_| columns.read(row(fields))).unwrap_err();
            format!("{error}: {}", String::from_utf8_lossy(&text))
        };
        for (message, expected) in [
            (refused(&["a", "b"], None, &["1"]), "the row has 1 column, not 2: 1"),
            (refused(&["Title"], None, &["a", "b"]), "the first row names only 1; remove the lines above"),
            (
                refused(&["a", "b"], None, &["1", " \"x", " y\""]),
                "there is a space before a quotation mark; remove it: 1, \"x, y\"",
            ),
            (refused(&["a", " \"b\""], None, &[]), "has a space before its quotation mark"),
            (refused(&["value", "partition"], None, &["v", "n/a"]), "the partition is not a whole number: n/a"),
            (refused(&["value", "timestamp"], None, &["v", ""]), "column \"timestamp\" is empty in this row"),
            (refused(&["a", "a"], None, &[]), "column \"a\" is twice"),
            (refused(&["Title", "", "x"], None, &[]), "the first row has no name for column 2; remove the lines above"),
            (refused(&["a"], Some("b"), &[]), "column \"b\" is not in the first row"),
            (refused(&["value", "b"], None, &[]), "column \"b\" is not a part of a record"),
            (refused(&["value", "b"], None, &[]), "add --rows-as-json"),
            (refused(&DOWNLOADED, None, &[]), "download the records as JSON"),
        ] {
            assert!(message.contains(expected), "{message}");
        }
    }
}
