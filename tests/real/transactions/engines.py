"""Creates a SQLAlchemy engine for a database of the tests."""

import sqlalchemy


def engine_of(database):
    dialect = "sqlite" if database.driver == "sqlite" else f"postgresql+{database.driver.partition('-')[0]}"
    engine = sqlalchemy.create_engine(f"{dialect}://", creator=database.connect, poolclass=sqlalchemy.QueuePool)
    database.callback(engine.dispose)
    return engine
