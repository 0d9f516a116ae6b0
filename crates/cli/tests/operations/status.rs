//! Warnings, and commands that follow each other in a script.
