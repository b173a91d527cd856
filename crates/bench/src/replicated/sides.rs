//! Measures the sides of the benchmark in turn, and collects their figures.

use sluice_tests::{ApiClient, TestNode, TestNodeBuilder};

use super::java::JavaClient;
use crate::common::{Summary, Table, turns};

/// A program that the benchmark measures.
pub(super) enum Side {
    /// A build of the node. Each measurement starts a new process.
    Node(TestNodeBuilder),
    Java(JavaClient),
    /// A consumer with librdkafka's defaults.
    Librdkafka,
    /// A running server of version 2 of the REST Proxy API.
    Server(ApiClient),
}

struct Column {
    heading: &'static str,
    side: Side,
}

/// The sides and their figures so far. The first side is the node of this tree.
pub(super) struct Comparison {
    columns: Vec<Column>,
    rounds: usize,
    rows: Vec<Vec<String>>,
}

impl Comparison {
    pub(super) fn new(rounds: usize) -> Self {
        let this_tree = Column {
            heading: "Sluice",
            side: Side::Node(TestNode::builder()),
        };
        Self {
            columns: vec![this_tree],
            rounds,
            rows: Vec::new(),
        }
    }

    pub(super) fn add_side(&mut self, heading: &'static str, side: Side) {
        self.columns.push(Column { heading, side });
    }

    /// Measures a case in all rounds. `measure` returns `None` for a side that cannot run it.
    pub(super) async fn add_row(
        &mut self,
        case: &str,
        measure: impl AsyncFn(&mut Side) -> Option<f64>,
    ) {
        // A JVM is slow until it has compiled its code. This also warms the brokers up.
        for column in &mut self.columns {
            if matches!(column.side, Side::Java(_) | Side::Server(_)) {
                measure(&mut column.side).await;
            }
        }
        let mut figures = vec![Vec::new(); self.columns.len()];
        for (_, index) in turns(self.rounds, self.columns.len()) {
            let column = &mut self.columns[index];
            if let Some(figure) = measure(&mut column.side).await {
                eprintln!("{case}: {}: {figure:.1}", column.heading);
                figures[index].push(figure);
            }
        }
        let own = &figures[0];
        let mut row = vec![case.to_owned(), summarise(own)];
        for other in &figures[1..] {
            if other.is_empty() {
                row.extend([String::new(), String::new()]);
            } else {
                row.extend([summarise(other), Summary::of_ratios(own, other).to_string()]);
            }
        }
        self.rows.push(row);
    }

    /// Adds a case that was measured once, and only for this tree.
    pub(super) fn add_figure(&mut self, case: &str, figure: f64) {
        eprintln!("{case}: {figure:.1}");
        let mut row = vec![case.to_owned(), format!("{figure:.0}")];
        // Each other side has two cells.
        row.resize(2 * self.columns.len(), String::new());
        self.rows.push(row);
    }

    pub(super) fn table(self) -> Table {
        let mut headings = vec!["case".to_owned(), self.columns[0].heading.to_owned()];
        for other in &self.columns[1..] {
            headings.push(other.heading.to_owned());
            headings.push(format!("x {}", other.heading));
        }
        let mut table = Table::new(headings.iter().map(String::as_str));
        for row in self.rows {
            table.row(row);
        }
        table
    }
}

fn summarise(figures: &[f64]) -> String {
    let summary = Summary::of(figures.iter().copied());
    let digits = if summary.median < 100.0 { 1 } else { 0 };
    format!("{summary:.digits$}")
}
