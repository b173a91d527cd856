//! Formats the fields of responses as text, and as tables.

use std::time::{Duration, UNIX_EPOCH};

use serde::Serialize;
use serde_json::Value;

use super::terminal::printable;

/// A table with a row for each entry. It is built column by column.
pub struct Table<'a, Row> {
    rows: Vec<&'a Row>,
    columns: Vec<Column>,
}

struct Column {
    alignment: Alignment,
    /// The heading, and a cell for each row.
    cells: Vec<String>,
}

enum Alignment {
    Left,
    Right,
}

impl<'a, Row> Table<'a, Row> {
    pub fn of(rows: impl IntoIterator<Item = &'a Row>) -> Self {
        Self {
            rows: rows.into_iter().collect(),
            columns: Vec::new(),
        }
    }

    /// Adds a column that is aligned to the left. Its cells are formatted by `plain`.
    pub fn text<V: Serialize>(self, heading: &str, cell: impl Fn(&'a Row) -> V) -> Self {
        self.column(Alignment::Left, heading, cell)
    }

    /// Adds a column that is aligned to the right.
    pub(super) fn number<V: Serialize>(self, heading: &str, cell: impl Fn(&'a Row) -> V) -> Self {
        self.column(Alignment::Right, heading, cell)
    }

    fn column<V: Serialize>(
        mut self,
        alignment: Alignment,
        heading: &str,
        cell: impl Fn(&'a Row) -> V,
    ) -> Self {
        let mut cells = vec![heading.to_owned()];
        cells.extend(self.rows.iter().copied().map(cell).map(plain));
        self.columns.push(Column { alignment, cells });
        self
    }

    /// Returns the headings and the rows, each with a line break.
    pub fn render(&self) -> String {
        let mut lines = vec![String::new(); self.rows.len() + 1];
        for column in &self.columns {
            let lengths = column.cells.iter().map(|cell| cell.chars().count());
            let width = lengths.max().unwrap_or(0);
            for (line, cell) in lines.iter_mut().zip(&column.cells) {
                let padding = " ".repeat(width - cell.chars().count());
                *line += &match column.alignment {
                    Alignment::Left => format!("{cell}{padding}  "),
                    Alignment::Right => format!("{padding}{cell}  "),
                };
            }
        }
        lines
            .iter()
            .map(|line| line.trim_end().to_owned() + "\n")
            .collect()
    }

    /// Like [`render`](Self::render), but returns an empty text if there are no rows.
    pub(super) fn render_unless_empty(&self) -> String {
        if self.rows.is_empty() {
            String::new()
        } else {
            self.render()
        }
    }
}

/// Formats a value with the words of the API, without quotes or control characters. A list has commas,
/// and `None` is `-`.
pub(super) fn plain(value: impl Serialize) -> String {
    fn of_json(value: Value) -> String {
        match value {
            Value::Null => "-".to_owned(),
            Value::String(text) => text,
            Value::Array(items) => Vec::from_iter(items.into_iter().map(of_json)).join(","),
            other => other.to_string(),
        }
    }
    printable(&of_json(serde_json::to_value(value).unwrap_or_default()))
}

/// Formats milliseconds in the largest unit that fits.
pub(super) fn duration(millis: u64) -> String {
    match millis / 1_000 {
        0 if millis > 0 => format!("{millis} ms"),
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} d", seconds / 86_400),
    }
}

/// Formats milliseconds since 1970 as a time in UTC. A producer can give a record any timestamp, so one
/// outside the years 1970 to 9999 stays a number.
pub(super) fn utc_time(millis: i64) -> String {
    const YEAR_10000: i64 = 253_402_300_800_000;
    if !(0..YEAR_10000).contains(&millis) {
        return millis.to_string();
    }
    let time = UNIX_EPOCH + Duration::from_millis(millis.unsigned_abs());
    humantime::format_rfc3339_seconds(time).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_has_units_and_no_control_characters() {
        let rows = [
            ("a\u{1b}[2J", vec!["x", "y"], Some(61_500)),
            ("b", vec![], None),
        ];
        let table = Table::of(&rows)
            .text("ID", |row| row.0)
            .text("TOPICS", |row| &row.1)
            .number("BEHIND", |row| row.2.map(duration));
        let expected = "\
ID          TOPICS  BEHIND
a\\u001b[2J  x,y       61 s
b                        -
";
        assert_eq!(table.render(), expected);
    }

    #[test]
    fn a_timestamp_that_is_no_date_stays_a_number() {
        assert_eq!(utc_time(1_000), "1970-01-01T00:00:01Z");
        assert_eq!(utc_time(i64::MAX), i64::MAX.to_string());
    }
}
