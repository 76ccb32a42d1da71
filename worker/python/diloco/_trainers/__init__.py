"""Support for the callbacks in huggingface.py and lightning.py."""
