module saga-load

go 1.27.0
