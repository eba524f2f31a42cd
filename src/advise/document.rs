//! A report as sections of paragraphs, tables and lists, written out as text for terminals or as markdown.
//!
//! Text fits [`COLUMNS`]: paragraphs and the last column of a table are wrapped. Callers must keep the other
//! columns narrow, which a test checks.

/// Maximum width of a line.
pub const COLUMNS: usize = 100;

const BOLD: &str = "\x1b[1m";
const DIM: &str = "\x1b[2m";
const RESET: &str = "\x1b[0m";

/// A report.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Document {
    pub title: String,
    pub sections: Vec<Section>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Section {
    pub title: String,
    pub blocks: Vec<Block>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Block {
    Paragraph(String),
    /// The last column takes what is left of the width.
    Table {
        head: Vec<&'static str>,
        rows: Vec<Vec<String>>,
    },
    List(Vec<String>),
    /// A list with checkboxes.
    Checklist(Vec<String>),
    /// A numbered list.
    Steps(Vec<String>),
    /// Labels, each followed by its text.
    Labelled(Vec<(&'static str, String)>),
}

impl Section {
    pub fn new(title: impl Into<String>) -> Section {
        Section { title: title.into(), blocks: Vec::new() }
    }

    #[must_use]
    pub fn paragraph(mut self, text: impl Into<String>) -> Section {
        self.blocks.push(Block::Paragraph(text.into()));
        self
    }

    /// A table without rows is left out.
    #[must_use]
    pub fn table<const N: usize>(mut self, head: [&'static str; N], rows: Vec<[String; N]>) -> Section {
        if !rows.is_empty() {
            let rows = rows.into_iter().map(Vec::from).collect();
            self.blocks.push(Block::Table { head: head.to_vec(), rows });
        }
        self
    }

    #[must_use]
    pub fn list(mut self, items: Vec<String>) -> Section {
        self.blocks.push(Block::List(items));
        self
    }

    #[must_use]
    pub fn steps(mut self, items: Vec<String>) -> Section {
        self.blocks.push(Block::Steps(items));
        self
    }

    #[must_use]
    pub fn labelled(mut self, lines: Vec<(&'static str, String)>) -> Section {
        self.blocks.push(Block::Labelled(lines));
        self
    }

    #[must_use]
    pub fn checklist(mut self, items: Vec<String>) -> Section {
        self.blocks.push(Block::Checklist(items));
        self
    }
}

/// Replaces control characters. Some text comes from files and remote servers, and must not control the
/// terminal or break lines.
fn plain(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Escapes all Markdown except `code`.
fn escaped(text: &str) -> String {
    let text = plain(text);
    let mut out = String::with_capacity(text.len());
    let mut before = ' ';
    let mut in_code = false;
    let mut rest = text.chars();
    while let Some(c) = rest.next() {
        let after = rest.as_str();
        match c {
            '`' if in_code || after.contains('`') => in_code = !in_code,
            _ if in_code => {}
            '`' | '<' | '[' | '*' | '\\' => out.push('\\'),
            '_' if !(before.is_alphanumeric() && after.starts_with(char::is_alphanumeric)) => out.push('\\'),
            '#' if out.is_empty() => out.push('\\'),
            _ => {}
        }
        out.push(c);
        before = c;
    }
    out
}

impl Document {
    pub fn new(title: impl Into<String>) -> Document {
        Document { title: title.into(), sections: Vec::new() }
    }

    pub fn push(&mut self, section: Section) {
        self.sections.push(section);
    }

    /// Renders for a terminal. `colour` highlights titles and table headers.
    pub fn text(&self, colour: bool) -> String {
        let mut out = String::new();
        if !self.title.is_empty() {
            line(&mut out, &styled(&plain(&self.title), BOLD, colour));
        }
        for section in &self.sections {
            if !section.title.is_empty() {
                out.push('\n');
                line(&mut out, &styled(&plain(&section.title), BOLD, colour));
            }
            for (at, block) in section.blocks.iter().enumerate() {
                if at > 0 || section.title.is_empty() {
                    out.push('\n');
                }
                block_text(&mut out, block, colour);
            }
        }
        out
    }

    pub fn markdown(&self) -> String {
        let mut out = String::new();
        if !self.title.is_empty() {
            line(&mut out, &format!("# {}", escaped(&self.title)));
        }
        for section in &self.sections {
            if !section.title.is_empty() {
                line(&mut out, &format!("\n## {}", escaped(&section.title)));
            }
            for block in &section.blocks {
                out.push('\n');
                block_markdown(&mut out, block);
            }
        }
        out
    }
}

fn line(out: &mut String, text: &str) {
    out.push_str(text);
    out.push('\n');
}

fn styled(text: &str, style: &str, colour: bool) -> String {
    if colour { format!("{style}{text}{RESET}") } else { text.to_owned() }
}

fn block_text(out: &mut String, block: &Block, colour: bool) {
    match block {
        Block::Paragraph(text) => wrap(text, COLUMNS).iter().for_each(|text| line(out, text)),
        Block::List(items) => items.iter().for_each(|item| hang(out, "- ", item)),
        Block::Checklist(items) => items.iter().for_each(|item| hang(out, "[ ] ", item)),
        Block::Steps(items) => {
            items.iter().zip(1..).for_each(|(item, number)| hang(out, &format!("{number}. "), item));
        }
        Block::Labelled(lines) => {
            let width = lines.iter().map(|(label, _)| label.chars().count()).max().unwrap_or(0) + 2;
            lines.iter().for_each(|(label, text)| hang(out, &format!("{label:width$}"), text));
        }
        Block::Table { head, rows } => table_text(out, head, rows, colour),
    }
}

/// Writes `bullet` and the text with a hanging indent.
fn hang(out: &mut String, bullet: &str, text: &str) {
    let indent = " ".repeat(bullet.len());
    for (at, text) in wrap(text, COLUMNS - bullet.len()).iter().enumerate() {
        line(out, &format!("{}{text}", if at == 0 { bullet } else { &indent }));
    }
}

fn table_text(out: &mut String, head: &[&str], rows: &[Vec<String>], colour: bool) {
    let width = |column: usize| {
        let cells = rows.iter().map(|row| row[column].chars().count());
        cells.chain([head[column].chars().count()]).max().unwrap_or(0)
    };
    let last = head.len() - 1;
    let widths: Vec<usize> = (0..last).map(width).collect();
    let indent: usize = widths.iter().map(|width| width + 2).sum();
    let room = COLUMNS.saturating_sub(indent).max(1);
    let numeric = |column: usize| rows.iter().all(|row| is_number(&row[column]));
    let right: Vec<bool> = (0..head.len()).map(numeric).collect();
    let tail = width(last).min(room);
    let render = |cells: &[&str]| {
        let mut lines = Vec::new();
        let mut start = String::new();
        for (column, width) in widths.iter().enumerate() {
            start.push_str(&pad(cells[column], *width, right[column]));
            start.push_str("  ");
        }
        for (at, text) in wrap(cells[last], room).iter().enumerate() {
            let start = if at == 0 { start.clone() } else { " ".repeat(indent) };
            lines.push(format!("{start}{}", pad(text, tail, right[last])).trim_end().to_owned());
        }
        lines
    };
    render(head).iter().for_each(|text| line(out, &styled(text, DIM, colour)));
    for row in rows {
        let cells: Vec<&str> = row.iter().map(String::as_str).collect();
        render(&cells).iter().for_each(|text| line(out, text));
    }
}

/// Whether the cell is numeric, so that its column is right-aligned.
fn is_number(cell: &str) -> bool {
    let number_and_unit = cell.split(' ').count() <= 2 && !cell.contains(':');
    cell.is_empty() || cell == "-" || (number_and_unit && cell.starts_with(|c: char| c.is_ascii_digit()))
}

fn pad(text: &str, width: usize, right: bool) -> String {
    let fill = " ".repeat(width.saturating_sub(text.chars().count()));
    if right { format!("{fill}{text}") } else { format!("{text}{fill}") }
}

/// Wraps at `width`. A longer word gets its own line. Returns at least one line.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in plain(text).split(' ') {
        let current = lines.last_mut().expect("it begins with one line");
        if current.is_empty() {
            current.push_str(word);
        } else if current.chars().count() + 1 + word.chars().count() <= width {
            current.push(' ');
            current.push_str(word);
        } else {
            lines.push(word.to_owned());
        }
    }
    lines
}

fn block_markdown(out: &mut String, block: &Block) {
    match block {
        Block::Paragraph(text) => line(out, &escaped(text)),
        Block::List(items) => items.iter().for_each(|item| line(out, &format!("- {}", escaped(item)))),
        Block::Checklist(items) => {
            items.iter().for_each(|item| line(out, &format!("- [ ] {}", escaped(item))))
        }
        Block::Steps(items) => {
            items
                .iter()
                .zip(1..)
                .for_each(|(item, number)| line(out, &format!("{number}. {}", escaped(item))));
        }
        Block::Labelled(lines) => {
            lines.iter().for_each(|(label, text)| line(out, &format!("- **{label}**: {}", escaped(text))))
        }
        Block::Table { head, rows } => {
            line(out, &format!("| {} |", head.join(" | ")));
            line(out, &format!("|{}", " --- |".repeat(head.len())));
            for row in rows {
                let cells: Vec<String> = row.iter().map(|cell| escaped(cell).replace('|', "\\|")).collect();
                line(out, &format!("| {} |", cells.join(" | ")));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Document {
        let mut document = Document::new("Report");
        let rows = vec![
            ["a".into(), "1".into(), "word ".repeat(30).trim().into()],
            ["long name".into(), "12".into(), "x | y".into()],
        ];
        document.push(
            Section::new("Part")
                .paragraph("one two")
                .table(["name", "n", "why"], rows)
                .checklist(vec!["do".into()])
                .steps(vec!["first".into()])
                .labelled(vec![("What", "this".into()), ("Whom", "you".into())]),
        );
        document
    }

    #[test]
    fn text_fits_and_aligns() {
        let text = sample().text(false);
        assert!(
            text.lines().all(|line| line.chars().count() <= COLUMNS && line == line.trim_end()),
            "{text}"
        );
        assert!(text.contains("\na           1  word word"), "{text}");
        assert!(text.contains("\n               word"), "{text}");
        assert!(text.contains("[ ] do") && text.contains("1. first\n\nWhat  this\nWhom  you"), "{text}");
        assert!(!text.contains('\x1b') && sample().text(true).contains("\x1b[1mReport\x1b[0m"));
    }

    #[test]
    fn text_of_others_stays_text() {
        let forged = "a\n# b\u{1b}[2J [c](d) <e> *f* `g";
        let mut document = Document::new("Report");
        document.push(Section::new("").paragraph(forged).list(vec![forged.into()]));
        let text = document.text(true);
        assert!(!text.contains("\n#") && !text.contains("\x1b[2J"), "{text}");
        assert_eq!(escaped(forged), "a # b \\[2J \\[c](d) \\<e> \\*f\\* \\`g");
        assert_eq!(escaped("# a_b _c_ `d *` e"), "\\# a_b \\_c\\_ `d *` e");
    }

    #[test]
    fn markdown_keeps_cells_apart() {
        let text = sample().markdown();
        assert!(text.contains("| name | n | why |\n| --- | --- | --- |\n| a | 1 | word"), "{text}");
        assert!(text.contains("| long name | 12 | x \\| y |"), "{text}");
        assert!(
            text.contains("- [ ] do") && text.contains("1. first") && text.contains("- **Whom**: you"),
            "{text}"
        );
    }
}
