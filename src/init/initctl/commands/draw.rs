//! `initctl graph` and `initctl boot-chart`: print pictures of the units.

use std::path::PathBuf;

use super::check;
use crate::exit_code::{CONFIGURATION, Error};
use crate::output::print_ok;
use crate::picture::boot_chart::Chart;
use crate::picture::graph::Graph;
use crate::readers::status_document::Document;
use crate::readers::table_files;
use crate::target::Target;
use crate::terminal::Terminal;
use units::unit::parse_table;

/// Prints the graph of the table in `files`, or without files of the node `target`, as SVG or in Graphviz's language.
pub(crate) fn graph(svg: bool, files: &[PathBuf], target: &Target) -> Result<u8, Error> {
    let (graph, title) = if files.is_empty() {
        let status = Document::latest(target)?.1.status;
        (Graph::of_status(&status), status.summary())
    } else {
        graph_of_files(files)?
    };
    print_ok(&if svg { graph.svg(&title) } else { graph.dot() })
}

/// Reads the table in `files`. Returns its graph and a title.
fn graph_of_files(files: &[PathBuf]) -> Result<(Graph, String), Error> {
    let unable = |text| Error::new(CONFIGURATION, text);
    let texts =
        table_files::read_files(files).map_err(|cause| unable(format!("unable to read {cause}; nothing is drawn")))?;
    let names: Vec<&str> = texts.iter().map(|(name, _)| name.as_str()).collect();
    let table = parse_table(&texts).map_err(|mistakes| {
        let count = check::mistake_count(mistakes.len() as u64);
        unable(format!("unable to draw this table: it has {count}; \"initctl check\" says which"))
    })?;
    Ok((Graph::of_table(&table), names.join(", ")))
}

/// Prints the boot chart of the node `target`, as text or as SVG.
pub(crate) fn boot_chart(text: bool, target: &Target) -> Result<u8, Error> {
    let status = Document::latest(target)?.1.status;
    let chart = Chart::new(&status);
    print_ok(&if text { chart.text(Terminal::detect().width) } else { chart.svg() })
}
