//! Lease invariants: reservations match running attempts and child tasks, and none outlive the
//! task.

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
        [("attempts", &lease.reserved, reserved), ("child tasks", &lease.reserved_below, below)]
    {
        if *said != counted {
            faults.push(format!(
                "the lease records {said:?} reserved by {whose}, but the actual amount is \
                 {counted:?}"
            ));
        }
    }
    if header.state.is_final() && lease.strikes_at().is_some() {
        faults.push("the task has ended, but its lease expiry is still scheduled".to_owned());
    }
}
