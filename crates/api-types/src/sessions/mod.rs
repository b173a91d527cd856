//! Defines the requests and responses with which a client uses a session: `/api/consumers/…`.

mod consume;
mod description;
mod offsets;
mod subscribe;

pub use consume::*;
pub use description::*;
pub use offsets::*;
pub use subscribe::*;
