//! Backups of images in a directory repository, with an image in memory as the source.

mod damage;
mod fixture;
mod increments;
mod targets;
