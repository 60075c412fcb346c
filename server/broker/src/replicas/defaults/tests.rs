//! Tests of how the configs of brokers combine.
