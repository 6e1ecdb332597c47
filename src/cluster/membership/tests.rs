//! Tests the rules of the ledger.
