//! Compares the measurements of the working tree with those of another version or client, round by
//! round.

use std::fmt;

use super::stats::Summary;
use super::table::Table;

/// A value, such as requests per second, that was measured for one side in one round.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Figure {
    name: &'static str,
    value: f64,
    more_is_better: bool,
}

impl Figure {
    /// Creates a figure such as `requests/s`: the more, the better.
    pub(crate) fn rate(name: &'static str, value: f64) -> Self {
        Self {
            name,
            value,
            more_is_better: true,
        }
    }

    /// Creates a figure such as the `p50 ms` of requests: the less, the better.
    pub(crate) fn cost(name: &'static str, value: f64) -> Self {
        Self {
            name,
            value,
            more_is_better: false,
        }
    }

    /// Returns `better` or `worse` if this holds for all rounds, and nothing otherwise.
    fn rating(self, ratio: Summary) -> &'static str {
        let (more, less) = if self.more_is_better {
            ("better", "worse")
        } else {
            ("worse", "better")
        };
        if ratio.min > 1.0 {
            more
        } else if ratio.max < 1.0 {
            less
        } else {
            ""
        }
    }
}

/// Compares the measurements of two builds of the node in a table, with a row for each figure.
/// Ratios are calculated for each round, because the load on the machine was similar then.
#[derive(Debug)]
pub(crate) struct ComparisonTable(Table);

impl ComparisonTable {
    /// Creates a table that compares the node of this tree with another side, for example `base`.
    pub(crate) fn new(other: &str) -> Self {
        let ratio = format!("this tree / {other}");
        Self(Table::new([
            "workload",
            "figure",
            other,
            "this tree",
            ratio.as_str(),
            "in all rounds",
        ]))
    }

    /// Adds the figures that the nodes have reached under a workload. Both sides have a list of
    /// figures for each round. Figures that the other side does not have are left out.
    pub(crate) fn add(&mut self, workload: &str, other: &[Vec<Figure>], this_tree: &[Vec<Figure>]) {
        for figure in this_tree.first().into_iter().flatten() {
            let values = |side: &[Vec<Figure>]| -> Vec<f64> {
                let figures = side.iter().flatten();
                let same = figures.filter(|same| same.name == figure.name);
                same.map(|same| same.value).collect()
            };
            let other = values(other);
            let this_tree = values(this_tree);
            if other.is_empty() {
                continue;
            }
            let ratios = this_tree.iter().zip(&other);
            let ratio = Summary::of(ratios.map(|(own, other)| own / other));
            self.0.row([
                workload.to_owned(),
                figure.name.to_owned(),
                median(other),
                median(this_tree),
                format!("{ratio:.3}"),
                figure.rating(ratio).to_owned(),
            ]);
        }
    }
}

impl fmt::Display for ComparisonTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// Formats the median with about three digits.
fn median(values: Vec<f64>) -> String {
    let median = Summary::of(values).median;
    let digits = if median < 10.0 {
        2
    } else if median < 100.0 {
        1
    } else {
        0
    };
    format!("{median:.digits$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn side(rates: [f64; 3], costs: [f64; 3]) -> Vec<Vec<Figure>> {
        let rounds = rates.into_iter().zip(costs);
        let rounds = rounds.map(|(rate, cost)| {
            let rate = Figure::rate("requests/s", rate);
            vec![rate, Figure::cost("p50 ms", cost)]
        });
        rounds.collect()
    }

    /// Returns the cells of the table without its heading.
    fn compare(other: &[Vec<Figure>], this_tree: &[Vec<Figure>]) -> Vec<Vec<String>> {
        let mut table = ComparisonTable::new("base");
        table.add("write", other, this_tree);
        let text = table.to_string();
        let cells = |line: &str| {
            let cells = line.trim_matches('|').split('|');
            cells.map(|cell| cell.trim().to_owned()).collect()
        };
        text.lines().skip(2).map(cells).collect()
    }

    #[test]
    fn a_figure_is_better_or_worse_if_all_rounds_agree() {
        let base = side([100.0, 200.0, 400.0], [1.0, 1.0, 1.0]);
        let changed = side([110.0, 220.0, 480.0], [1.5, 2.0, 1.25]);
        let rate = "write|requests/s|200|220|1.100 (1.100-1.200)|better";
        let cost = "write|p50 ms|1.00|1.50|1.500 (1.250-2.000)|worse";
        let rows = compare(&base, &changed);
        let rows: Vec<String> = rows.iter().map(|row| row.join("|")).collect();
        assert_eq!(rows, [rate, cost]);
        let reversed = compare(&changed, &base);
        let ratings: Vec<&str> = reversed.iter().map(|row| row[5].as_str()).collect();
        assert_eq!(ratings, ["worse", "better"]);
    }

    #[test]
    fn rounds_that_disagree_show_no_difference() {
        let base = side([100.0, 100.0, 100.0], [1.0, 1.0, 1.0]);
        let changed = side([90.0, 120.0, 130.0], [1.0, 2.0, 3.0]);
        let rows = compare(&base, &changed);
        assert!(rows.iter().all(|row| row[5].is_empty()), "{rows:?}");
    }

    #[test]
    fn a_figure_that_the_other_side_does_not_have_is_left_out() {
        let rate = || vec![Figure::rate("requests/s", 7.0)];
        let both = vec![Figure::rate("requests/s", 7.0), Figure::cost("p50 ms", 1.0)];
        assert_eq!(compare(&[rate()], &[both]).len(), 1);
        assert!(compare(&[], &[rate()]).is_empty());
    }
}
