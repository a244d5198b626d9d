//! Starting, administering and upgrading an installation.

mod admin_commands;
mod startup;
mod stored_formats;
