"""Exchanges a rank's part of each fragment with the syncers: codecs, base copy, device copies and the relay."""
