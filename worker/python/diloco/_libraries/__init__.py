"""One module for each outside library whose private names the package uses, and the tested versions of all."""
