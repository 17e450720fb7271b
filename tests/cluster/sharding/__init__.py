"""Tests of real clusters whose groups split and whose slots move."""
