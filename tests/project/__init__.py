"""Tests of the project's structure, packaging and manual."""
