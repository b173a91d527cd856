//! Defines the exit statuses of the program. Most are those of sysexits.

/// The command has done its work, or the node has stopped on request.
pub(crate) const EXIT_SUCCESS: u8 = 0;

/// The cluster has no leader or has a dead node, or the node that answers is not ready or does not
/// reach Kafka.
pub(crate) const EXIT_UNHEALTHY: u8 = 1;

/// The access rules do not allow everything that was asked.
pub(crate) const EXIT_REFUSED: u8 = 1;

/// The configuration, the command line or an input file is invalid: `EX_USAGE`.
pub(crate) const EXIT_USAGE: u8 = 64;

/// The admin port does not answer: `EX_UNAVAILABLE`.
pub(crate) const EXIT_UNAVAILABLE: u8 = 69;

/// An internal error, or an error of the system: `EX_SOFTWARE`.
pub(crate) const EXIT_INTERNAL: u8 = 70;

/// The volume, or a file with sessions, cannot be read or written: `EX_IOERR`.
pub(crate) const EXIT_VOLUME: u8 = 74;

/// The cluster uses a newer format than this release supports: `EX_PROTOCOL`.
pub(crate) const EXIT_TOO_OLD: u8 = 76;

/// The user has ended the node with a second Ctrl-C: 128 and the number of SIGINT, as shells report
/// it.
pub(crate) const EXIT_INTERRUPTED: u8 = 130;
