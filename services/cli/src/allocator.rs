//! The global allocator.

/// The system allocator uses about 10% more CPU time per step.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
