//! A server as its clients see it: real sockets, real files, clients of our own and of others, and the built command.

mod bad_input;
mod clients;
mod cluster;
mod command;
mod compacted;
mod connections;
mod console;
mod foreign;
mod golden;
mod groups;
mod health;
mod hostile;
mod http;
mod kafka;
mod metrics;
mod node;
mod observers;
mod own_store;
mod registry;
mod root_fallback;
mod running;
mod secure;
mod settings;
mod tables;
mod tiering;
