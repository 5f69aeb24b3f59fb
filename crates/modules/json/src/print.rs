//! Turns packed values into JSON text.

use ochre_base::num::format_i64;
use ochre_base::token;

use crate::node::{Kind, Node, Number};

const PIECE_BYTES: usize = 64 << 10;

/// The text of a value, without white space.
pub fn text(node: Node<'_>) -> Vec<u8> {
    let mut printer = Printer::new(Style::default());
    printer.value(node);
    printer.out
}

/// Passes [`text`] to `put` in pieces.
pub(crate) fn in_pieces(node: Node<'_>, mut put: &mut dyn FnMut(&[u8])) {
    let mut printer = Printer { put: Some(&mut put), ..Printer::new(Style::default()) };
    printer.value(node);
    let rest = printer.out;
    put(&rest);
}

/// The text of an array of these values, without white space.
pub fn array_text(nodes: &[Node<'_>]) -> Vec<u8> {
    let mut printer = Printer::new(Style::default());
    printer.array(nodes.iter().copied());
    printer.out
}

/// The white space of JSON.GET.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Style<'a> {
    /// Printed once for each level at the start of a line.
    pub(crate) indent: &'a [u8],
    /// Printed at the end of a line.
    pub(crate) newline: &'a [u8],
    /// Printed after a colon.
    pub(crate) space: &'a [u8],
}

/// Builds JSON text. Ends early if the command is interrupted.
pub(crate) struct Printer<'a> {
    out: Vec<u8>,
    style: Style<'a>,
    level: usize,
    /// Takes the text whenever it has [`PIECE_BYTES`].
    put: Option<Put<'a>>,
}

type Put<'a> = &'a mut dyn FnMut(&[u8]);

impl<'a> Printer<'a> {
    pub(crate) fn new(style: Style<'a>) -> Self {
        Self { out: Vec::with_capacity(128), style, level: 0, put: None }
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.out
    }

    pub(crate) fn value(&mut self, node: Node<'_>) {
        match node.kind() {
            Kind::Null => self.out.extend_from_slice(b"null"),
            Kind::Bool(true) => self.out.extend_from_slice(b"true"),
            Kind::Bool(false) => self.out.extend_from_slice(b"false"),
            Kind::Number(number) => put_number(&mut self.out, number),
            Kind::String(text) => self.string(text),
            Kind::Array(_) => self.array(node.children()),
            Kind::Object(_) => self.object(node.children().map(|it| (it.name(), it)), Self::value),
        }
    }

    pub(crate) fn array<'n>(&mut self, nodes: impl Iterator<Item = Node<'n>>) {
        self.container(*b"[]", nodes, Self::value);
    }

    pub(crate) fn object<'n, T>(
        &mut self,
        members: impl Iterator<Item = (&'n [u8], T)>,
        print: impl Fn(&mut Self, T),
    ) {
        self.container(*b"{}", members, |printer, (name, value)| {
            printer.string(name);
            printer.out.push(b':');
            printer.out.extend_from_slice(printer.style.space);
            print(printer, value);
        });
    }

    fn container<T>(
        &mut self,
        [open, close]: [u8; 2],
        items: impl Iterator<Item = T>,
        print: impl Fn(&mut Self, T),
    ) {
        self.out.push(open);
        self.level += 1;

        let mut is_empty = true;
        for item in items {
            if !token::should_continue(1) {
                break;
            }
            if !is_empty {
                self.out.push(b',');
            }
            is_empty = false;
            self.line();
            print(self, item);
            self.end_piece();
        }

        self.level -= 1;
        if !is_empty {
            self.line();
        }
        self.out.push(close);
    }

    fn string(&mut self, mut text: &[u8]) {
        self.out.push(b'"');
        while let Some((piece, rest)) = text.split_at_checked(PIECE_BYTES) {
            put_escaped(&mut self.out, piece);
            self.end_piece();
            text = if token::should_continue(1) { rest } else { &[] };
        }
        put_escaped(&mut self.out, text);
        self.out.push(b'"');
    }

    fn end_piece(&mut self) {
        if let Some(put) = self.put.as_mut().filter(|_| self.out.len() >= PIECE_BYTES) {
            put(&self.out);
            self.out.clear();
        }
    }

    fn line(&mut self) {
        let indents = if self.style.indent.is_empty() { 0 } else { self.level };
        for count in 0..=indents {
            let piece = if count == 0 { self.style.newline } else { self.style.indent };
            if !piece.is_empty() && token::should_continue(piece.len() / token::STEP_BYTES) {
                self.out.extend_from_slice(piece);
            }
        }
    }
}

/// Appends a number. A float has a point or an exponent, and the exponent has no plus sign.
pub(crate) fn put_number(out: &mut Vec<u8>, number: Number) {
    match number {
        Number::Int(n) => out.extend_from_slice(format_i64(n, &mut [0; 20])),
        Number::Large(n) => out.extend_from_slice(n.to_string().as_bytes()),
        Number::Float(x) => {
            out.extend(zmij::Buffer::new().format_finite(x).bytes().filter(|byte| *byte != b'+'));
        }
    }
}

fn put_escaped(out: &mut Vec<u8>, mut text: &[u8]) {
    while let Some(at) = text.iter().position(|byte| matches!(byte, ..0x20 | b'"' | b'\\')) {
        out.extend_from_slice(&text[..at]);
        out.push(b'\\');
        match text[at] {
            0x08 => out.push(b'b'),
            0x0C => out.push(b'f'),
            b'\n' => out.push(b'n'),
            b'\r' => out.push(b'r'),
            b'\t' => out.push(b't'),
            control @ ..0x20 => out.extend_from_slice(format!("u{control:04x}").as_bytes()),
            quoted => out.push(quoted),
        }
        text = &text[at + 1..];
    }
    out.extend_from_slice(text);
}
