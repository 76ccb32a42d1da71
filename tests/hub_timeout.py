"""Limits how long a test waits for Hugging Face's hub. Import it before huggingface_hub, which reads the limit once.

A machine behind a slow mirror may set a timeout of years. huggingface_hub passes it to poll(), which overflows."""
import os

VARIABLE, SECONDS = "HF_HUB_ETAG_TIMEOUT", 900
if int(os.environ.get(VARIABLE) or 0) > SECONDS:
    os.environ[VARIABLE] = str(SECONDS)
