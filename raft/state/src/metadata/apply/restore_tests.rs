//! Tests of the commands that restore topics and users.
