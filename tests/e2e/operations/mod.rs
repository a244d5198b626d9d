//! Starting, administering and upgrading an installation.

mod admin_commands;
mod durability;
mod startup;
mod stored_formats;
