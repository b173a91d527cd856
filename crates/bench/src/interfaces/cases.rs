//! Lists the rows of the table. The first case of each list is its baseline.

use super::formats::Format;
use super::orders::Size;
use super::programs::Library::{Python, TypeScript};
use super::programs::{Call, Library};
use super::reads::Read;
use super::writes::Write;

/// What a client calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Interface {
    Write(Write),
    Read(Read),
    QueueWorkers,
    Push,
    Library(Library, Call),
    ProduceCommand,
    FollowCommand,
}

impl Interface {
    /// Returns whether the client begins with an empty topic, instead of a backlog.
    pub(super) fn writes(self) -> bool {
        matches!(
            self,
            Self::Write(_) | Self::Library(_, Call::Produce) | Self::ProduceCommand
        )
    }

    pub(super) fn has_queue(self) -> bool {
        matches!(
            self,
            Self::QueueWorkers | Self::Push | Self::Library(_, Call::Work)
        )
    }
}

/// How many records a case moves. Slow cases move fewer, so that each takes a second or two.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Amount {
    Full,
    Reduced,
    Few,
}

impl Amount {
    /// Returns a multiple of the number of different orders.
    pub(super) fn records(self, size: Size) -> usize {
        match (self, size) {
            (Self::Full, Size::Small) => 300_000,
            (Self::Full, Size::Large) => 10_000,
            (Self::Reduced, Size::Small) => 100_000,
            (Self::Reduced, Size::Large) => 4_000,
            (Self::Few, Size::Small) => 16_000,
            (Self::Few, Size::Large) => 2_000,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Case {
    pub(super) name: &'static str,
    pub(super) interface: Interface,
    pub(super) format: Format,
    pub(super) amount: Amount,
    pub(super) has_tls: bool,
    /// Whether each request has a JWT, which the node checks against access rules.
    pub(super) has_token: bool,
}

impl Case {
    fn new(name: &'static str, interface: Interface) -> Self {
        Self {
            name,
            interface,
            format: Format::Json,
            amount: Amount::Full,
            has_tls: false,
            has_token: false,
        }
    }

    fn format(self, format: Format) -> Self {
        Self { format, ..self }
    }

    fn reduced(mut self) -> Self {
        self.amount = Amount::Reduced;
        self
    }

    fn few(mut self) -> Self {
        self.amount = Amount::Few;
        self
    }

    fn tls(mut self) -> Self {
        self.has_tls = true;
        self
    }

    fn token(mut self) -> Self {
        self.has_token = true;
        self
    }
}

fn library(name: &'static str, library: Library, call: Call) -> Case {
    Case::new(name, Interface::Library(library, call)).reduced()
}

pub(super) fn writes() -> Vec<Case> {
    let write = |name, write| Case::new(name, Interface::Write(write));
    let produce = |name| write(name, Write::Produce);
    vec![
        produce("**write**"),
        produce("write: text").format(Format::Text),
        produce("write: binary").format(Format::Binary),
        produce("write: Avro").format(Format::Avro).reduced(),
        produce("write: JSON Schema")
            .format(Format::JsonSchema)
            .reduced(),
        produce("write: Protobuf")
            .format(Format::Protobuf)
            .reduced(),
        produce("write: TLS").tls(),
        produce("write: token").token(),
        write("write: single records", Write::Single).few(),
        write("write: single records, TLS, token", Write::Single)
            .tls()
            .token()
            .few(),
        write("write: one call, single records", Write::OneCall).few(),
        write("write: REST Proxy v2", Write::Version2),
        write("write: REST Proxy v2, Avro", Write::Version2)
            .format(Format::Avro)
            .reduced(),
        write("write: REST Proxy v3", Write::Version3).reduced(),
        write("write: ingest", Write::Ingest),
        write("write: transactions", Write::Transaction).reduced(),
        library("write: Python", Python, Call::Produce),
        library("write: TypeScript", TypeScript, Call::Produce),
        Case::new("write: `sluice produce`", Interface::ProduceCommand).reduced(),
    ]
}

pub(super) fn reads() -> Vec<Case> {
    let read = |name, read| Case::new(name, Interface::Read(read));
    let poll = |name| read(name, Read::Poll);
    vec![
        poll("**read**"),
        poll("read: text").format(Format::Text),
        poll("read: binary").format(Format::Binary),
        poll("read: Avro").format(Format::Avro).reduced(),
        poll("read: JSON Schema")
            .format(Format::JsonSchema)
            .reduced(),
        poll("read: Protobuf").format(Format::Protobuf).reduced(),
        poll("read: TLS").tls(),
        poll("read: token").token(),
        read("read: gzip", Read::CompressedPoll).reduced(),
        read("read: commits", Read::PollAndCommit),
        read("read: filter", Read::FilteredPoll),
        read("read: streamed polls", Read::StreamedPolls),
        read("read: pages", Read::Pages).reduced(),
        read("read: one call", Read::OneCall).reduced(),
        read("read: one call, newest", Read::Newest).few(),
        read("read: REST Proxy v2", Read::Version2),
        read("read: REST Proxy v2, commits", Read::Version2AndCommit),
        read("read: REST Proxy v2, Avro", Read::Version2)
            .format(Format::Avro)
            .reduced(),
        read("read: stream", Read::Stream),
        read("read: stream, filter", Read::FilteredStream),
        Case::new("read: queue, workers", Interface::QueueWorkers).reduced(),
        Case::new("read: queue, push", Interface::Push).few(),
        library("read: Python `consume`", Python, Call::Consume),
        library("read: Python `stream`", Python, Call::Stream),
        library("read: Python `work`", Python, Call::Work).few(),
        library("read: Python `transform`", Python, Call::Transform).few(),
        library("read: TypeScript `consume`", TypeScript, Call::Consume),
        library("read: TypeScript `stream`", TypeScript, Call::Stream),
        library("read: TypeScript `work`", TypeScript, Call::Work).few(),
        library("read: TypeScript `transform`", TypeScript, Call::Transform).few(),
        Case::new("read: `sluice follow`", Interface::FollowCommand).reduced(),
    ]
}
