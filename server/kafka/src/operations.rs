//! Operations by Kafka's numbers, and those that a caller is authorized for (KIP-430).

use tidelog_broker::access::Access;
use tidelog_proto::security::Operation::{
    self, All, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write,
};
use tidelog_proto::security::Resource;

/// Stands for the operations if the request does not ask for them.
const OMITTED: i32 = i32::MIN;

/// An idempotent producer needs no rule on the cluster, so every caller has this operation.
const IDEMPOTENT_WRITE: i32 = 1 << 12;

pub const fn operation_code(operation: Operation) -> i8 {
    match operation {
        All => 2,
        Read => 3,
        Write => 4,
        Create => 5,
        Delete => 6,
        Alter => 7,
        Describe => 8,
        DescribeConfigs => 10,
        AlterConfigs => 11,
    }
}

/// Returns one bit for each of Kafka's operations on the resource that the caller may do.
pub fn authorized(is_asked: bool, access: &Access, resource: Resource<'_>) -> i32 {
    if !is_asked {
        return OMITTED;
    }
    let (always, operations): (i32, &[Operation]) = match resource {
        Resource::Topic(_) => (0, &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs]),
        Resource::Group(_) => (0, &[Read, Delete, Describe]),
        Resource::Cluster | Resource::Security => {
            (IDEMPOTENT_WRITE, &[Create, Alter, Describe, DescribeConfigs, AlterConfigs])
        }
    };
    let allowed = operations.iter().filter(|operation| access.may(**operation, resource));
    allowed.fold(always, |bits, operation| bits | 1 << operation_code(*operation))
}
