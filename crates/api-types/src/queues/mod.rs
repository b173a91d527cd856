//! Defines the requests and responses of `/api/queues/…`. Where the engine of queues has the same view
//! as the client, it uses these types too.

mod configuration;
mod dead_letters;
mod description;
mod figures;
mod lost;
mod messages;
mod push;
mod replay;
mod selector;
mod time;
mod work;
mod workers;

pub use configuration::*;
pub use dead_letters::*;
pub use description::*;
pub use figures::*;
pub use lost::*;
pub use messages::*;
pub use push::*;
pub use replay::*;
pub use selector::*;
pub use time::*;
pub use work::*;
pub use workers::*;
