//! Blob storage on S3 and in directories: start-up checks, outages and the size of logs.

mod directories;
mod installation;
mod logs;
mod outages;
mod s3;
mod s3_start_up;
