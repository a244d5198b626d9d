//! What holds of a task's lease: what is reserved is what attempts and tasks that run have
//! reserved, and nothing is left at the end.

use super::Records;
use crate::amounts::Amounts;
use crate::state::record::{Gate, Header, Key, Record};

pub(super) fn check(records: &Records, header: &Header, gate: &Gate, faults: &mut Vec<String>) {
    let lease = match records.get(&Key::Lease) {
        Some(Record::Lease(lease)) => lease,
        _ if gate.is_leased => return faults.push("the lease of the task is missing".to_owned()),
        _ => return,
    };
    let (mut reserved, mut below) = (Amounts::default(), Amounts::default());
    for record in records.values() {
        match record {
            Record::Claim(claim) => reserved.add(&claim.reserved),
            Record::Step(state) => {
                if let Some(children) = &state.children {
                    below.add(&children.share.times(children.open()));
                }
            }
            _ => {}
        }
    }
    for (whose, said, counted) in
        [("attempts", &lease.reserved, reserved), ("tasks below", &lease.reserved_below, below)]
    {
        if *said != counted {
            faults
                .push(format!("the lease says {whose} reserve {said:?}, counted are {counted:?}"));
        }
    }
    if header.state.is_final() && lease.strikes_at().is_some() {
        faults.push("the task has ended, and the end of its lease may still strike".to_owned());
    }
}
