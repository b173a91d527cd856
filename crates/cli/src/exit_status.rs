//! Defines the exit statuses of the program. Most are those of sysexits.

/// The exit status if the command has done its work, or the node has stopped on request.
pub const EXIT_SUCCESS: u8 = 0;

/// The exit status if the cluster has no leader or has a dead node, or if the node that responds is
/// not ready or does not reach Kafka.
pub const EXIT_UNHEALTHY: u8 = 1;

/// The exit status if the nodes are healthy, but there is a critical alert or a warning.
pub const EXIT_ALERTS: u8 = 2;

/// The exit status if the access rules do not give the principal all rights that were asked about,
/// or if a node or the user has refused what a command was to do.
pub const EXIT_REFUSED: u8 = 1;

/// The exit status if a feature does not work with this Kafka or its user.
pub const EXIT_MISSING: u8 = 1;

/// The exit status if the configuration, the command line or an input file is invalid: `EX_USAGE`.
pub const EXIT_USAGE: u8 = 64;

/// The exit status if the admin port or Kafka cannot be used: `EX_UNAVAILABLE`.
pub const EXIT_UNAVAILABLE: u8 = 69;

/// The exit status for an internal error, or an error of the system: `EX_SOFTWARE`.
pub const EXIT_INTERNAL: u8 = 70;

/// The exit status if the volume, a file with sessions or the output cannot be read or written:
/// `EX_IOERR`.
pub const EXIT_VOLUME: u8 = 74;

/// The exit status if the cluster uses a newer format than this release supports: `EX_PROTOCOL`.
pub const EXIT_TOO_OLD: u8 = 76;

/// The exit status if the user has ended the node with a second Ctrl-C: 128 and the number of
/// SIGINT, as shells report it.
pub const EXIT_INTERRUPTED: u8 = 130;
