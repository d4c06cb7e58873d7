"""The S3 client, which runs in a child process."""
