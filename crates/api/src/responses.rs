//! Exports the responses that the command line reads and that are not in `sluice-wire`, because they
//! have types of the monitor, the cluster or the producer.

pub use sluice_monitor::{Alert, AlertKind, Event, Severity, Worker};

pub use crate::admin::alerts::AlertList;
pub use crate::admin::events::EventList;
pub use crate::admin::groups::{
    GroupDescription, GroupList, GroupMember, ListedGroup, NativeGroups,
};
pub use crate::admin::reset_offsets::{PartitionReset, ResetOffsetsPreview, ResetOffsetsResponse};
pub use crate::admin::session_response::{ConsumerList, InspectedConsumer, ListedConsumer};
pub use crate::admin::usage::UsageList;
pub use crate::health::{ComponentStatus, ReadyzResponse};
pub use crate::produce::records::ProduceResponse;
pub use crate::queues::workers::WorkerList;
