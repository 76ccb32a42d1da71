"""Puts datasets and streams on the job's ledger, and checks what the script reads."""
